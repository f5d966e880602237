//! The controls that say where a bucket is: a provider from a list, and whatever else that one needs.

use maud::{Markup, html};
use site::Location;
use types::SiteSettings;

use crate::form::Fields;
use crate::{PageError, Result, ui};

/// The names of the controls, for a form that uploads a file.
pub const CONTROLS: [&str; 8] = ["provider", "url", "region", "endpoint", "account", "allow_http", "key_id", "secret"];

struct Provider {
    key: &'static str,
    name: &'static str,
    /// What precedes the name of the bucket in a site's URL.
    scheme: &'static str,
    /// In it, `{region}` or `{account}` stands for the value of that control. It is empty if the scheme or the user decides.
    endpoint: &'static str,
    /// The controls that it uses. The stylesheet hides the others.
    needs: &'static str,
}

const fn s3(key: &'static str, name: &'static str, endpoint: &'static str) -> Provider {
    Provider { key, name, scheme: "s3://", endpoint, needs: "region key-id secret" }
}

const OTHER: Provider =
    Provider { needs: "region endpoint key-id secret", ..s3("other", "Another provider or server with S3", "") };
const PROVIDERS: [Provider; 11] = [
    s3("aws", "Amazon S3", ""),
    s3("b2", "Backblaze B2", "https://s3.{region}.backblazeb2.com"),
    Provider {
        needs: "account key-id secret",
        ..s3("r2", "Cloudflare R2", "https://{account}.r2.cloudflarestorage.com")
    },
    Provider { key: "gcs", name: "Google Cloud Storage", scheme: "gs://", endpoint: "", needs: "secret" },
    s3("hetzner", "Hetzner", "https://{region}.your-objectstorage.com"),
    Provider { key: "azure", name: "Microsoft Azure", scheme: "az://", endpoint: "", needs: "account secret" },
    s3("ovh", "OVHcloud", "https://s3.{region}.io.cloud.ovh.net"),
    s3("scaleway", "Scaleway", "https://s3.{region}.scw.cloud"),
    s3("wasabi", "Wasabi", "https://s3.{region}.wasabisys.com"),
    OTHER,
    Provider {
        key: "file",
        name: "A directory that every node has mounted",
        scheme: "file://",
        endpoint: "",
        needs: "",
    },
];

/// Parses the values of [`controls`], except for the credentials. A whole URL in place of the bucket's name is taken as it is.
pub fn parse(fields: &Fields) -> Result<(Location, SiteSettings)> {
    let provider = PROVIDERS.iter().find(|provider| provider.key == fields.text("provider"));
    let value =
        |name: &str| fields.optional(name).filter(|_| provider.is_none_or(|provider| provider.needs.contains(name)));
    let mut settings = SiteSettings {
        endpoint: value("endpoint"),
        region: value("region"),
        account: value("account"),
        allow_http: fields.is_checked("allow_http"),
        ..SiteSettings::default()
    };
    let Provider { scheme, endpoint, .. } = provider.unwrap_or(&OTHER);
    if let Some(name) = endpoint.split(['{', '}']).nth(1) {
        let is_label = |text: &String| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let missing =
            || PageError::invalid(format!("Enter the {name} as the provider shows it for the bucket.")).at(name);
        let label = value(name).filter(is_label).ok_or_else(missing)?;
        settings.endpoint = Some(endpoint.replace(&format!("{{{name}}}"), &label));
        settings.account = None;
        // Of the checksums, only `Content-MD5` works with all these providers. Cloudflare has a single region.
        settings.checksum = Some("md5".to_owned());
        settings.region.get_or_insert_with(|| "auto".to_owned());
    }
    let bucket = fields.text("url");
    let url = if bucket.contains("://") { bucket.to_owned() } else { format!("{scheme}{bucket}") };
    Ok((url.parse().map_err(|error| PageError::invalid(error).at("url"))?, settings))
}

/// Returns the controls, including those of the credentials.
pub fn controls(fields: &Fields) -> Markup {
    let providers = html! {
        select name="provider" {
            @for Provider { key, name, needs, .. } in &PROVIDERS {
                option value=(key) data-needs=(needs) selected[*key == fields.text("provider")] { (name) }
            }
        }
    };
    let secret_hint =
        "The S3 secret key, the Azure account key or Google's JSON key. If empty, each node uses its own role.";
    html! {
        div.bucket {
            div.fields {
                (ui::field("Provider", "", providers))
                (fields.input("url", "Bucket", "Its name, which a `/folder` may follow. For a directory, its path."))
                div.needs-region { (fields.input("region", "Region", "As the provider shows it, such as `eu-central-1`.")) }
                div.needs-account { (fields.input("account", "Account", "Azure's storage account, or Cloudflare's account ID.")) }
                div.needs-endpoint { (fields.input("endpoint", "Endpoint", "Such as `https://s3.example.com`.")) }
            }
            div.needs-endpoint { (fields.checkbox("allow_http", "Allow an http:// endpoint")) }
            div.fields {
                div.needs-key-id { (fields.input("key_id", "Access key ID", "")) }
                div.needs-secret { (fields.secret("secret", "Secret", secret_hint)) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn provider_decides_the_url_and_the_endpoint() {
        let parsed = |provider, region| {
            let left_over = [("endpoint", "https://hidden.example"), ("account", "acme")];
            let values = [&[("provider", provider), ("url", "vault/nas"), ("region", region)][..], &left_over].concat();
            let (location, settings) = parse(&Fields::of(&values)).ok()?;
            site::settings::validate(&location, &settings).unwrap();
            Some(format!("{location} {}", settings.endpoint.unwrap_or_default()))
        };
        assert_eq!(parsed("b2", "eu-central-003").unwrap(), "s3://vault/nas https://s3.eu-central-003.backblazeb2.com");
        assert_eq!(parsed("r2", "").unwrap(), "s3://vault/nas https://acme.r2.cloudflarestorage.com");
        assert_eq!(parsed("azure", "westeurope").unwrap(), "az://vault/nas ");
        assert_eq!(parsed("other", "").unwrap(), "s3://vault/nas https://hidden.example");
        assert_eq!([parsed("wasabi", ""), parsed("wasabi", "evil.example/")], [None, None]);
    }
}
