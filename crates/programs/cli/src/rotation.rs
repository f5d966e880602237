//! Keeps a context and its connections up to date with the rotations of the CA
//! (docs/protocols/storage-cluster.md#ca-rotation).

use auth::{NodeKey, SecretText};
use client::Client;
use wire::{Authority, v1};

use crate::Result;
use crate::config::{ClusterOptions, Context};

/// Trusts the roots that a node has announced. If the context can be written, saves them there, and replaces a
/// certificate of a former root.
pub async fn follow(
    client: &Client,
    options: &ClusterOptions,
    (name, context): &(String, Context),
    announced: &v1::ListAddressesResponse,
) -> Result<()> {
    // A recovered cluster answers to the context's name with the roots of the lost one, until `user renew`.
    let Some(identity) = client.identity().filter(|_| context.cluster == announced.cluster) else { return Ok(()) };
    identity.trust(&Authority(announced.authority_pem.clone()));
    let (certificate, key_pem) = options.credentials(name)?;
    // Another process may have given the context to another user.
    let key = NodeKey::from_pem(&SecretText::new(key_pem.to_string()))?;
    if auth::KeyFingerprint::of_chain(&identity.certificate_pem())? != key.fingerprint() {
        return Ok(());
    }
    options.save_authority(name, &announced.authority_pem)?;
    if !auth::is_under_current_root(&certificate, &announced.authority_pem) {
        let request = v1::RenewUserRequest { name: String::new(), certificate_request_pem: key.signing_request()? };
        options.save_certificate(name, &client.renew_user(request).await?.certificate_pem)?;
    }
    // This also gives a running mount the certificate from a `user renew`.
    let (certificate, _) = options.credentials(name)?;
    if certificate != identity.certificate_pem() && auth::KeyFingerprint::of_chain(&certificate)? == key.fingerprint() {
        identity.replace(certificate, key_pem);
        client.reconnect();
    }
    Ok(())
}
