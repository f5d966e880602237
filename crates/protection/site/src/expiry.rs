//! When credentials end. Only a shared access signature says so itself.

use types::Timestamp;

use crate::Identity;

/// Returns the end of an Azure shared access signature: the earlier of its own and that of its delegation key. One that refers to
/// a stored access policy has neither.
pub fn expiry_of(identity: &Identity) -> Option<Timestamp> {
    let Identity::AzureSas(signature) = identity else { return None };
    let fields = url::form_urlencoded::parse(signature.trim_start_matches('?').as_bytes());
    fields.filter(|(name, _)| name == "se" || name == "ske").filter_map(|(_, value)| parse_time(&value)).min()
}

/// Azure also accepts a date alone, which means its start in UTC.
fn parse_time(text: &str) -> Option<Timestamp> {
    crate::lock::parse_time(text).or_else(|| crate::lock::parse_time(&format!("{text}T00:00:00Z")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_ends_at_its_earliest_time() {
        const NEW_YEAR: i64 = 1_798_761_600;
        for (signature, expected) in [
            ("?se=2027-01-01T00%3A01%3A02Z&sig=a", Some(NEW_YEAR + 62)),
            ("sp=rwlc&se=2027-01-01T00:01Z", Some(NEW_YEAR + 60)),
            ("se=2028-01-01&ske=2027-01-01", Some(NEW_YEAR)),
            ("si=policy&sig=a", None),
            ("se=soon", None),
        ] {
            let expiry = expiry_of(&Identity::AzureSas(signature.to_owned()));
            assert_eq!(expiry.map(|time| time.seconds), expected, "{signature}");
        }
    }
}
