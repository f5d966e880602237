//! Alerts, holds and notifications.

use wire::v1;

use crate::Client;

impl Client {
    rpcs! {
        /// Sends a test message, and creates the notification if that is accepted.
        create_notification(CreateNotificationRequest) -> Notification = notifications.create, "create the notification", Call, or_locally;
        /// Lists all alerts, most severe first.
        alerts() -> Vec<v1::Alert> = alerts.list(ListAlertsRequest).alerts, "list the alerts";
        /// Lists the holds that keep blocks from being deleted.
        holds() -> Vec<v1::Hold> = cluster.list_holds(ListHoldsRequest).holds, "list the holds";
        /// Lists all notifications by name.
        notifications() -> Vec<v1::Notification> = notifications.list(ListNotificationsRequest).notifications, "list the notifications";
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
