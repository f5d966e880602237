//! The `Alerts` and `Notifications` services.

use service::mount_losses;
use tonic::{Request, Response};
use wire::v1::alerts_server::Alerts;
use wire::v1::notifications_server::Notifications;
use wire::{AlertCode, Failure, RpcResult, v1};

use crate::rpc::admin::redaction::Redaction;
use crate::rpc::{AdminService, check_name, invalid_setting, principal};

#[tonic::async_trait]
impl Alerts for AdminService {
    async fn list(&self, request: Request<v1::ListAlertsRequest>) -> RpcResult<v1::ListAlertsResponse> {
        let alerts = self.daemon.member()?.alerts.evaluate().await?.alerts;
        let alerts = alerts.into_iter().map(|alert| Redaction::of(&request).alert(alert)).collect();
        Ok(Response::new(v1::ListAlertsResponse { alerts }))
    }

    async fn dismiss(&self, request: Request<v1::DismissAlertRequest>) -> RpcResult<v1::DismissAlertResponse> {
        let state = self.daemon.member()?.shared_state();
        let principal = principal(&request)?;
        let [ransomware, losses] = [AlertCode::RansomwareSuspected, AlertCode::ChangesLost].map(AlertCode::name);
        let dismissed = match request.get_ref().code.as_str() {
            code if code == ransomware => {
                let incidents = &self.daemon.member()?.backups()?.incidents;
                Box::pin(incidents.dismiss(principal, &request.get_ref().accepted_paths)).await
            }
            code if code == losses => mount_losses::dismiss(&*state, principal).await,
            _ => {
                let others =
                    "the other alerts end with their cause, or when their job is dismissed or their hold released";
                let message = format!("only {ransomware} and {losses} can be dismissed: {others}");
                return Err(invalid_setting(message).into());
            }
        };
        dismissed.map_err(Failure::from)?;
        Ok(Response::new(v1::DismissAlertResponse {}))
    }
}

#[tonic::async_trait]
impl Notifications for AdminService {
    async fn create(&self, request: Request<v1::CreateNotificationRequest>) -> RpcResult<v1::Notification> {
        let principal = principal(&request)?;
        check_name("notification", &request.get_ref().name)?;
        // Validation sends nothing.
        if let Some(confinement) = self.daemon.config.confinement.of_caller(&request)
            && !request.get_ref().validate_only
        {
            confinement.check_url(&request.get_ref().url)?;
        }
        let notifications = self.daemon.member()?.notifications();
        let request = request.into_inner();
        // Messages are sent before the change is recorded.
        let work = Box::pin(async move { notifications.create(principal, request).await });
        Ok(Response::new(self.daemon.member()?.audit.detached("create notification", work).await??))
    }

    async fn list(&self, _: Request<v1::ListNotificationsRequest>) -> RpcResult<v1::ListNotificationsResponse> {
        let notifications = self.daemon.member()?.notifications().list().await.map_err(Failure::from)?;
        Ok(Response::new(v1::ListNotificationsResponse { notifications }))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteNotificationRequest>,
    ) -> RpcResult<v1::DeleteNotificationResponse> {
        let principal = principal(&request)?;
        let name = request.into_inner().name;
        check_name("notification", &name)?;
        let notifications = self.daemon.member()?.notifications();
        let work = Box::pin(async move { notifications.delete(principal, &name).await });
        self.daemon.member()?.audit.detached("delete notification", work).await?.map_err(Failure::from)?;
        Ok(Response::new(v1::DeleteNotificationResponse {}))
    }

    async fn test(&self, request: Request<v1::TestNotificationRequest>) -> RpcResult<v1::TestNotificationResponse> {
        let name = &request.get_ref().name;
        check_name("notification", name)?;
        self.daemon.member()?.notifications().test(name).await?;
        Ok(Response::new(v1::TestNotificationResponse {}))
    }
}
