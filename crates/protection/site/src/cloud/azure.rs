//! Azure's Set Blob Tier and Delete Blob requests. `object_store` deletes only in batches, which hide the status of each
//! blob and which Azurite fails under a shared access signature.

use http::request::Builder;
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{HttpClient, HttpRequestBody};
use object_store::path::Path;
use url::Url;

pub struct Azure {
    pub http: HttpClient,
    pub endpoint: Url,
    pub account: String,
    pub credentials: AzureCredentialProvider,
}

impl Azure {
    pub async fn delete(&self, container: &str, path: &Path) -> object_store::Result<()> {
        self.send(http::Request::delete(self.url(container, path).as_str())).await
    }

    /// Moves an archived blob to the hot tier, the only one without a minimum period of storage.
    pub async fn rehydrate(&self, container: &str, path: &Path) -> object_store::Result<()> {
        let request = http::Request::put(format!("{}?comp=tier", self.url(container, path)));
        self.send(request.header("x-ms-access-tier", "Hot").header("content-length", "0")).await
    }

    fn url(&self, container: &str, path: &Path) -> Url {
        let mut url = self.endpoint.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").pop_if_empty().push(container).extend(path.parts());
        url
    }

    async fn send(&self, request: Builder) -> object_store::Result<()> {
        let mut request = request.body(HttpRequestBody::empty()).map_err(generic)?;
        let credential = self.credentials.get_credential().await?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;
        self.http.execute(request).await.map(drop).map_err(generic)
    }
}

fn generic(error: impl std::error::Error + Send + Sync + 'static) -> object_store::Error {
    object_store::Error::Generic { store: "Azure", source: Box::new(error) }
}
