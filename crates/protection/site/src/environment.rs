//! Finds credentials and default settings where each provider's own tools look for them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ini::Ini;
use runtime::{Files, error_chain};
use types::SiteSettings;

use crate::settings::read_certificates;
use crate::{Identity, Provider, Result, SiteError};

/// Where to look for credentials. Its methods read files.
#[derive(Clone)]
pub struct Environment {
    variables: Variables,
    file: Option<PathBuf>,
    profile: Option<String>,
}

/// Environment variables or a section of an INI file. Names are in upper case, and empty values count as unset.
#[derive(Clone, Default)]
struct Variables(BTreeMap<String, String>);

impl Variables {
    fn new(pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> Self {
        let name = |name: &str| name.trim().trim_start_matches("export ").to_uppercase();
        let pairs = pairs.into_iter().map(|(key, value)| (name(key.as_ref()), value.as_ref().trim().to_owned()));
        Self(pairs.filter(|(_, value)| !value.is_empty()).collect())
    }

    fn first(&self, names: &[&str]) -> Option<String> {
        names.iter().find_map(|name| self.0.get(*name)).cloned()
    }
}

impl Environment {
    /// The environment of this process. A credentials `file` or an AWS `profile` takes precedence over its variables.
    pub fn new(file: Option<PathBuf>, profile: Option<String>) -> Self {
        let pairs =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self { variables: Variables::new(pairs), file, profile }
    }

    /// The credentials for a provider, or [`Identity::Ambient`] if there are none.
    ///
    /// # Errors
    /// [`SiteError::Config`]: a source is unreadable or incomplete, or was named explicitly and holds no credentials.
    pub fn identity(&self, provider: Provider) -> Result<Identity> {
        let (found, expected) = match provider {
            Provider::S3 => (self.aws_identity()?, "aws_access_key_id and aws_secret_access_key"),
            Provider::Azure => (azure_identity(&self.azure()?), "AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN"),
            Provider::Google => (self.google_identity()?, "service account key"),
        };
        match (found, &self.file) {
            (None, Some(file)) => Err(SiteError::config(format!("credentials file {file:?} has no {expected}"))),
            (found, _) => Ok(found.unwrap_or(Identity::Ambient)),
        }
    }

    /// Fills in the endpoint, region, account and CA where `settings` has none.
    ///
    /// # Errors
    /// [`SiteError::Config`]: a file is unreadable or malformed, or the profile does not exist.
    pub fn complete(&self, provider: Provider, mut settings: SiteSettings) -> Result<SiteSettings> {
        match provider {
            Provider::S3 => {
                let profile = self.aws_profile()?;
                let find = |names: &[&str], key| {
                    self.variables.first(names).or(profile.first(&[key])).or(profile.first(names))
                };
                settings.region = settings.region.or(find(&["AWS_REGION", "AWS_DEFAULT_REGION"], "REGION"));
                settings.endpoint =
                    settings.endpoint.or(find(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], "ENDPOINT_URL"));
                if settings.ca_certificates.is_empty()
                    && settings.endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("https:"))
                    && let Some(bundle) = find(&["AWS_CA_BUNDLE"], "CA_BUNDLE")
                {
                    // It often names the whole system bundle, which is too large to store and is trusted anyway.
                    settings.ca_certificates = read_certificates(Path::new(&bundle)).unwrap_or_default();
                }
            }
            Provider::Azure => {
                let azure = self.azure()?;
                let find = |names: &[&str]| azure.first(names).or(self.variables.first(names));
                settings.account =
                    settings.account.or(find(&["ACCOUNTNAME", "AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"]));
                let endpoint = find(&["BLOBENDPOINT", "AZURE_STORAGE_SERVICE_ENDPOINT", "AZURE_STORAGE_ENDPOINT"]);
                settings.endpoint = settings.endpoint.or(endpoint);
            }
            Provider::Google => {}
        }
        Ok(settings)
    }

    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        self.variables.first(&[name])
    }

    fn aws_identity(&self) -> Result<Option<Identity>> {
        if self.file.is_none()
            && self.profile.is_none()
            && let Some(key) = aws_key(&self.variables)?
        {
            return Ok(Some(key));
        }
        let profile = self.aws_profile()?;
        // Falling through would silently use another identity than the profile's.
        if profile.first(&["ROLE_ARN", "SSO_SESSION", "SSO_START_URL", "CREDENTIAL_PROCESS"]).is_some() {
            return Err(SiteError::config(
                "AWS profiles with role_arn, SSO or credential_process are not supported: use an access key, an \
                 instance role, or the output of `aws configure export-credentials --format env`",
            ));
        }
        aws_key(&profile)
    }

    /// The selected profile: from the given file alone, or from the shared config and credentials files.
    fn aws_profile(&self) -> Result<Variables> {
        let shared = [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")];
        let shared = shared.into_iter().filter_map(|(variable, name)| {
            self.variable(variable).or_else(|| Some(format!("{}/.aws/{name}", self.variable("HOME")?)))
        });
        let files = match &self.file {
            Some(file) => vec![file.clone()],
            None => shared.map(PathBuf::from).filter(|path| path.exists()).collect(),
        };
        let name = self.profile.clone().or(self.variable("AWS_PROFILE")).unwrap_or_else(|| "default".to_owned());
        let mut profile = Variables::default();
        for file in &files {
            profile.0.extend(read_section(file, &name)?.0);
        }
        if profile.0.is_empty() && name != "default" {
            return Err(SiteError::config(format!("AWS profile {name:?} was not found in {files:?}")));
        }
        Ok(profile)
    }

    /// The Azure variables, and the fields of the connection string among them.
    fn azure(&self) -> Result<Variables> {
        let mut azure =
            self.file.as_ref().map_or_else(|| Ok(self.variables.clone()), |file| read_section(file, "default"))?;
        let connection = azure.first(&["AZURE_STORAGE_CONNECTION_STRING"]).unwrap_or_default();
        azure.0.extend(Variables::new(connection.split(';').filter_map(|field| field.split_once('='))).0);
        Ok(azure)
    }

    fn google_identity(&self) -> Result<Option<Identity>> {
        let named = self.variables.first(&["GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT"]);
        let Some(file) = self.file.clone().or(named.map(PathBuf::from)) else {
            return Ok(self.variable("GOOGLE_SERVICE_ACCOUNT_KEY").map(Identity::GoogleKey));
        };
        let key = read_text(&file)?;
        if !serde_json::from_str::<serde_json::Value>(&key).is_ok_and(|key| key.get("private_key").is_some()) {
            return Err(SiteError::config(format!("{file:?} is not the JSON key of a service account")));
        }
        Ok(Some(Identity::GoogleKey(key)))
    }
}

fn aws_key(source: &Variables) -> Result<Option<Identity>> {
    match ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].map(|name| source.first(&[name])) {
        [Some(id), Some(secret), token] => Ok(Some(Identity::AwsKey { id, secret, token })),
        [None, None, _] => Ok(None),
        _ => Err(SiteError::config("incomplete credentials: set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")),
    }
}

fn azure_identity(source: &Variables) -> Option<Identity> {
    let key =
        source.first(&["ACCOUNTKEY", "AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCESS_KEY"]);
    let sas = source.first(&["SHAREDACCESSSIGNATURE", "AZURE_STORAGE_SAS_TOKEN"]);
    let [tenant, id, secret] =
        ["AZURE_TENANT_ID", "AZURE_CLIENT_ID", "AZURE_CLIENT_SECRET"].map(|name| source.first(&[name]));
    let client = || Some(Identity::AzureClient { tenant: tenant?, id: id?, secret: secret? });
    key.map(Identity::AzureKey).or(sas.map(Identity::AzureSas)).or_else(client)
}

/// Reads `[name]` or `[profile name]`, and the lines before any section, so that a file of variables works too.
fn read_section(file: &Path, name: &str) -> Result<Variables> {
    let ini = Ini::load_from_str_noescape(&read_text(file)?).map_err(|error| {
        SiteError::config(format!("{file:?}, line {}: expected [profile] or name = value", error.line))
    })?;
    let sections = ini.iter().filter(|(section, _)| section.is_none_or(|it| it.trim_start_matches("profile ") == name));
    Ok(Variables::new(sections.flat_map(|(_, properties)| properties.iter())))
}

fn read_text(file: &Path) -> Result<String> {
    let bytes = Files::real().read(file).map_err(|error| SiteError::config(error_chain(&error)))?;
    String::from_utf8(bytes).map_err(|_| SiteError::config(format!("{file:?} is not a text file")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(variables: &[(&str, &str)]) -> Environment {
        Environment { variables: Variables::new(variables.iter().copied()), file: None, profile: None }
    }

    fn found(environment: &Environment, provider: Provider) -> String {
        let values = |identity: Identity| identity.values().into_iter().cloned().collect::<Vec<_>>().join(" ");
        environment.identity(provider).map_or_else(|error| error.to_string(), values)
    }

    #[test]
    fn aws_sources_follow_the_precedence_of_the_aws_cli() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name, text: &str| {
            Files::real().write_atomic(&directory.path().join(name), text.as_bytes(), 0o600).unwrap()
        };
        Files::real().create_dirs(&directory.path().join(".aws")).unwrap();
        write(
            ".aws/credentials",
            "[default]\naws_access_key_id = d\naws_secret_access_key = D/+=\n# note\n[work]\naws_access_key_id=w\naws_secret_access_key=W\naws_session_token=T\n",
        );
        write(
            ".aws/config",
            "[profile work]\ns3 =\n  addressing_style = path\nregion = eu\n[profile sso]\nsso_session = x\n",
        );
        write("exports", "export AWS_ACCESS_KEY_ID=f\r\nexport AWS_SECRET_ACCESS_KEY='F'\r\n");
        let home = ("HOME", directory.path().to_str().unwrap());
        let profile = |name| environment(&[home, ("AWS_PROFILE", name)]);
        let keys = environment(&[home, ("AWS_ACCESS_KEY_ID", "e"), ("AWS_SECRET_ACCESS_KEY", "E")]);
        for (environment, expected) in [
            (profile(""), "D/+= d"),
            (profile("work"), "T W w"),
            (keys.clone(), "E e"),
            (Environment { profile: Some("work".into()), ..keys.clone() }, "T W w"),
            (Environment { file: Some(directory.path().join("exports")), ..keys }, "F f"),
            (profile("absent"), "AWS profile \"absent\" was not found"),
            (profile("sso"), "AWS profiles with role_arn"),
            (environment(&[home, ("AWS_ACCESS_KEY_ID", "e")]), "incomplete credentials"),
        ] {
            let found = found(&environment, Provider::S3);
            assert!(found.starts_with(expected), "{found} instead of {expected}");
        }
        assert_eq!(profile("work").complete(Provider::S3, SiteSettings::default()).unwrap().region.unwrap(), "eu");
    }

    #[test]
    fn azure_connection_string_sets_key_account_and_endpoint() {
        let environment = environment(&[(
            "AZURE_STORAGE_CONNECTION_STRING",
            "AccountName=a;AccountKey=aw==;BlobEndpoint=https://h/a;",
        )]);
        assert_eq!(found(&environment, Provider::Azure), "aw==");
        let settings = environment.complete(Provider::Azure, SiteSettings::default()).unwrap();
        assert_eq!([settings.account.unwrap(), settings.endpoint.unwrap()], ["a", "https://h/a"]);
    }
}
