//! Opening a repository with each kind of credential.

use repo::{KeyObject, PassphraseCost, PrivateKey, RecoveryKit, RepoError, Repository, Secret, Unlock};
use types::{ErrorKind, Generation, RepositoryId};
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::fixture::{CLUSTER, Fixture, REPOSITORY, check, read};

#[tokio::test]
async fn recovery_kit_reads_everything() {
    let (fixture, [first, _]) = Fixture::with_two_backups(40).await;
    let private = fixture.keys.keys.private.clone();
    let kit = RecoveryKit { url: fixture.site.url().into(), repository: REPOSITORY, private };
    let typed: RecoveryKit = kit.to_text().parse().unwrap();
    let repository = Repository::open(&fixture.site, Unlock::Kit(typed)).await.unwrap().list().await.unwrap();
    assert_eq!(read(&repository, 1).await.unwrap(), first);
}

#[tokio::test]
async fn kit_needs_no_bootstrap_or_key_object() {
    let (fixture, [first, _]) = Fixture::with_two_backups_of(45, 6, &[0, 100, 5000]).await;
    let private = fixture.keys.keys.private.clone();
    let kit = RecoveryKit { url: fixture.site.url().into(), repository: REPOSITORY, private };
    let keys: Vec<String> = fixture.memory.contents().into_keys().filter(|name| name.starts_with("keys/")).collect();
    fixture.replace_both("holdfast.json", None);
    fixture.replace_both(&keys[0], Some("{}".into()));
    let repository = Repository::open(&fixture.site, Unlock::Kit(kit.clone())).await.unwrap().list().await.unwrap();
    assert_eq!(read(&repository, 1).await.unwrap(), first);
    let findings = check(&repository, repo::CheckDepth::Structure).await.unwrap().findings;
    let named: Vec<_> = findings.iter().map(|finding| finding.name()).collect();
    assert_eq!(named, ["holdfast.json", "keys/", keys[0].as_str()]);
    let error = Repository::open(&fixture.site, Fixture::passphrase()).await.unwrap_err();
    assert!(error.to_string().contains(&keys[0]), "{error}");
}

#[tokio::test]
async fn rejects_kit_of_other_repository() {
    let fixture = Fixture::new(41).await;
    let repository = RepositoryId(Uuid::from_u128(1));
    let private = fixture.keys.keys.private.clone();
    let kit = RecoveryKit { url: fixture.site.url().into(), repository, private };
    let error = Repository::open(&fixture.site, Unlock::Kit(kit)).await.unwrap_err();
    assert!(
        matches!(error, RepoError::Foreign { found, expected, .. } if found == REPOSITORY && expected == repository)
    );
}

#[tokio::test]
async fn rejects_wrong_secrets() {
    let fixture = Fixture::new(42).await;
    let other = KeyObject::create(REPOSITORY, "another one", PassphraseCost::MIN, &fixture.seed).unwrap();
    for unlock in [
        Unlock::Passphrase(Zeroizing::new("wrong passphrase".into())),
        Unlock::PrivateKey(PrivateKey::new(Secret::new([1; 32]))),
        Unlock::Writer(other.keys.writer),
    ] {
        let error = Repository::open(&fixture.site, unlock).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
        assert!(error.to_string().contains("keys/"), "{error}");
    }
}

#[tokio::test]
async fn newest_generation_is_owner() {
    let fixture = Fixture::new(43).await;
    let repository = fixture.open().await;
    let owner = repository.owner().await.unwrap();
    assert_eq!((owner.generation, owner.cluster), (Generation(1), CLUSTER));
    let next = repo::OwnerObject::new(REPOSITORY, Generation(2), CLUSTER);
    fixture.site.put_new(&next.name().to_string(), next.encode()).await.unwrap();
    assert_eq!(repository.owner().await.unwrap().generation, Generation(2));
    let rival = repo::OwnerObject::new(REPOSITORY, Generation(2), types::ClusterId(Uuid::from_u128(2)));
    fixture.site.put_new(&rival.name().to_string(), rival.encode()).await.unwrap();
    let error = repository.owner().await.unwrap_err().to_string();
    for name in [next.name(), rival.name()] {
        assert!(error.contains(&name.to_string()), "{error}");
    }
}

#[tokio::test]
async fn create_is_idempotent_and_rejects_other_repository() {
    let fixture = Fixture::new(44).await;
    let before = fixture.memory.contents();
    let new = |repository| repo::NewRepository {
        repository,
        cluster: CLUSTER,
        generation: Generation(1),
        keys: fixture.keys.object.clone(),
    };
    Repository::create(&fixture.site, &new(REPOSITORY)).await.unwrap();
    let error = Repository::create(&fixture.site, &new(RepositoryId(Uuid::from_u128(1)))).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict);
    assert!(error.to_string().contains("holdfast.json"), "{error}");
    assert_eq!(fixture.memory.contents(), before);
}
