//! Azure's Delete Blob request. `object_store` deletes only in batches, which hide the status of each blob and which
//! Azurite fails under a shared access signature.

use object_store::ClientOptions;
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{HttpClient, HttpConnector as _, HttpRequestBody};
use object_store::path::Path;
use url::Url;

use super::transport::Connector;

pub struct BlobDeleter {
    http: HttpClient,
    endpoint: Url,
    account: String,
    credentials: AzureCredentialProvider,
}

impl BlobDeleter {
    pub fn new(
        connector: Connector,
        account: &str,
        credentials: AzureCredentialProvider,
    ) -> object_store::Result<Self> {
        let http = connector.connect(&ClientOptions::new())?;
        Ok(Self { http, endpoint: connector.endpoint, account: account.to_owned(), credentials })
    }

    pub async fn delete(&self, container: &str, path: &Path) -> object_store::Result<()> {
        let mut url = self.endpoint.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").pop_if_empty().push(container).extend(path.parts());
        let mut request = http::Request::delete(url.as_str()).body(HttpRequestBody::empty()).map_err(generic)?;
        let credential = self.credentials.get_credential().await?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;
        self.http.execute(request).await.map(drop).map_err(generic)
    }
}

fn generic(error: impl std::error::Error + Send + Sync + 'static) -> object_store::Error {
    object_store::Error::Generic { store: "Azure", source: Box::new(error) }
}
