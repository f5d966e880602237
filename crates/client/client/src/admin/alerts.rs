//! Alerts, holds and notifications.

use wire::v1;

use crate::{Client, ClientError};

impl Client {
    /// Lists all alerts, most severe first.
    pub async fn alerts(&self) -> Result<Vec<v1::Alert>, ClientError> {
        Ok(call!(self, "list the alerts", alerts.list(v1::ListAlertsRequest {})).await?.alerts)
    }

    /// Lists the holds that keep blocks from being deleted.
    pub async fn holds(&self) -> Result<Vec<v1::Hold>, ClientError> {
        Ok(call!(self, "list the holds", cluster.list_holds(v1::ListHoldsRequest {})).await?.holds)
    }

    /// Lists all notifications by name.
    pub async fn notifications(&self) -> Result<Vec<v1::Notification>, ClientError> {
        let request = v1::ListNotificationsRequest {};
        Ok(call!(self, "list the notifications", notifications.list(request)).await?.notifications)
    }

    /// Sends a test message, and creates the notification if that is accepted.
    pub async fn create_notification(
        &self,
        request: v1::CreateNotificationRequest,
    ) -> Result<v1::Notification, ClientError> {
        call_or_locally!(self, "create the notification", notifications.create(request), Call).await
    }

    rpcs! {
        /// Deletes a notification and its secret.
        delete_notification(DeleteNotificationRequest) -> DeleteNotificationResponse = notifications.delete, "delete the notification";
        /// Sends a test message.
        test_notification(TestNotificationRequest) -> TestNotificationResponse = notifications.test, "test the notification";
        /// Ends an alert that does not end by itself.
        dismiss_alert(DismissAlertRequest) -> DismissAlertResponse = alerts.dismiss, "dismiss the alert";
        /// Releases a hold, which gives up the blocks that it keeps.
        release_hold(ReleaseHoldRequest) -> ReleaseHoldResponse = cluster.release_hold, "release the hold";
    }
}
