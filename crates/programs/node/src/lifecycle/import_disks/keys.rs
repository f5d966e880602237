//! Gives an imported node its keystore: the secrets that the kit unseals, new ones in place of those that it lacks, and a new key.

use auth::{
    Acquaintances, Authority, Credentials, Identity, Keystore, KeystoreError, NextRoot, NodeKey, Roots, Secret,
};
use backup::sites::{ReadKey, TieringKey};
use blockstore::volumes::metadata_dir;
use cluster::ClusterError;
use control::secrets::NotificationSecret;
use namespace::View;
use repo::RecoveryKit;
use types::{Condition, LocalUser, NodeId, Operation, RecordUpdate, Registration, RepositoryId, Site, SmbDomain, User};

use super::disks::Disks;
use super::{read, refusal};
use crate::Result;
use crate::daemon::Daemon;
use crate::lifecycle::sealed_keystore::{Contents, SealedKeystore};

/// The secrets of an import. All methods block.
pub struct Secrets {
    contents: Option<Contents>,
    /// The kit's key, if an instant recovery has granted it to the nodes. It is never sealed.
    read_key: Option<(RepositoryId, Secret<32>)>,
    /// What must be set up again, in sentences.
    pub gaps: Vec<String>,
}

impl Secrets {
    /// Opens the sealed keystore of the newest copy that the kit opens.
    ///
    /// # Errors
    /// The kit opens none.
    pub fn unseal(daemon: &Daemon, disks: &Disks, kit: Option<&RecoveryKit>, view: &View) -> Result<Self> {
        let read_sealed = |(_, dir)| SealedKeystore::read(&daemon.platform.files, &metadata_dir(dir));
        let sealed: Vec<SealedKeystore> = disks.volumes().map(read_sealed).collect();
        let sites = read(view, View::sites)?;
        let open = |kit: &RecoveryKit| {
            let opened =
                sealed.iter().find_map(|sealed| sealed.open(kit).filter(|found| found.cluster == disks.cluster));
            opened.ok_or_else(|| {
                let usable =
                    sites.iter().filter(|site| sealed.iter().any(|sealed| sealed.is_sealed_to(site.repository)));
                let names: Vec<&str> = usable.map(|site| site.name.as_str()).collect();
                refusal(match names.as_slice() {
                    [] => "these disks have no secrets that a kit opens. Leave out the kit".to_owned(),
                    _ => format!(
                        "the kit opens no secrets on these disks. Use that of site {}, or none",
                        names.join(" or ")
                    ),
                })
            })
        };
        let mut contents = kit.map(open).transpose()?;
        if let Some(contents) = &mut contents {
            let moved: Vec<u64> =
                sites.iter().filter(|site| !contents.knows(site)).filter_map(|site| site.credentials).collect();
            moved.into_iter().for_each(|id| _ = contents.files.remove(&Keystore::credentials_file(id)));
        }
        let granted = sites_with_read_key(view)?;
        let kit = kit.filter(|kit| granted.iter().any(|site| site.repository == kit.repository));
        let read_key = kit.map(|kit| (kit.repository, Secret::new(*kit.private.expose())));
        let mut secrets = Self { contents, read_key, gaps: Vec::new() };
        secrets.gaps = secrets.find_gaps(view)?;
        Ok(secrets)
    }

    fn has(&self, name: &str) -> bool {
        self.contents.as_ref().is_some_and(|contents| contents.files.contains_key(name))
    }

    /// Returns what is lost for good, in a sentence: the next change of the keystore replaces the sealed one.
    pub fn loss(&self, view: &View) -> Result<Option<String>> {
        let has_key =
            |site: &Site| self.read_key.as_ref().is_some_and(|(repository, _)| *repository == site.repository);
        if let Some(Site { name, .. }) = sites_with_read_key(view)?.into_iter().find(|site| !has_key(site)) {
            return Ok(Some(format!(
                "An instant recovery has yet to fetch some files from site {name}. They stay readable only with the kit of that site."
            )));
        }
        let is_missing = |version: &u64| !self.has(&Keystore::credentials_file(*version));
        let keys = read(view, View::records::<TieringKey>)?;
        let sentence = "The key of the tiered files is missing, so they can only be restored from the backups. With a site's kit, they stay readable.";
        Ok(keys.iter().any(|key| key.value.versions.iter().any(is_missing)).then(|| sentence.to_owned()))
    }

    /// Returns the settings and credentials of a site, unless they are missing or were meant for another address.
    pub fn access_to(&self, record: &Site) -> Option<site::Config> {
        let contents = self.contents.as_ref().filter(|contents| contents.knows(record))?;
        let stored = match record.credentials {
            Some(id) => site::Credentials::decode(contents.files.get(&Keystore::credentials_file(id))?.as_bytes()),
            None => None,
        };
        Some(site::Config { credentials: stored.unwrap_or_default(), settings: (*record.settings).clone() })
    }

    fn find_gaps(&self, view: &View) -> Result<Vec<String>> {
        let lacks = |id: Option<u64>| id.is_some_and(|id| !self.has(&Keystore::credentials_file(id)));
        let sites = read(view, View::sites)?.into_iter();
        let sites = sites.filter(|site| self.contents.is_none() || lacks(site.credentials)).map(|site| site.name);
        let accounts = read(view, View::records::<LocalUser>)?.into_iter().filter(|user| lacks(user.value.secret));
        let logins = read(view, View::records::<User>)?.into_iter();
        let logins = logins.filter(|user| lacks(user.value.login.as_ref().map(|login| login.secret)));
        let domains =
            read(view, View::records::<SmbDomain>)?.into_iter().filter(|domain| lacks(Some(domain.value.secret)));
        let notifications = read(view, View::records::<NotificationSecret>)?.into_iter();
        let notifications = notifications.filter(|secret| lacks(Some(secret.value.id)));
        let lists: [(&str, Vec<String>); 5] = [
            ("Give these sites their keys and credentials again", sites.collect()),
            ("Set the SMB passwords of", accounts.map(|stored| stored.name).collect()),
            ("Set the console passwords of", logins.map(|stored| stored.name).collect()),
            ("Join the domain again", domains.map(|stored| stored.name).collect()),
            ("Add these notifications again", notifications.map(|stored| stored.name).collect()),
        ];
        let authority =
            "The cluster has a new certificate authority. Give each mount and each remote CLI new credentials.";
        let lines = lists.into_iter().filter(|(_, names)| !names.is_empty());
        let lines = lines.map(|(what, names)| format!("{what}: {}.", names.join(", ")));
        Ok((!self.has(Keystore::AUTHORITY_KEY)).then(|| authority.to_owned()).into_iter().chain(lines).collect())
    }

    /// Replaces the keystore.
    pub fn install(&self, daemon: &Daemon, identity: &Identity) -> Result<()> {
        let platform = &daemon.platform;
        platform.files.remove_dir_all(&daemon.dir.keystore)?;
        let keystore = daemon.open_keystore()?;
        for (name, text) in self.contents.iter().flat_map(|contents| &contents.files) {
            keystore.put_shared_file(name, text)?;
        }
        if let Some((repository, key)) = &self.read_key {
            keystore.put_read_key(*repository, key)?;
        }
        let (authority, roots) = match keystore.authority(identity.cluster)? {
            Some(known) => known,
            None => {
                let authority = Authority::create(identity.cluster, platform.wall())?;
                let roots = Roots::new(authority.certificate());
                keystore.put_roots(&roots)?;
                keystore.put_authority_key(&authority.key_pem())?;
                (authority, roots)
            }
        };
        let key = NodeKey::generate()?;
        let certificate =
            authority.sign_node(&key.signing_request()?, identity.node, platform.seed.bytes(), platform.wall())?;
        keystore.put_node(&Credentials::of_chain(certificate + &roots.chain_pem(), &key)?)?;
        let members = vec![(identity.node, key.fingerprint().to_string())];
        keystore.put_acquaintances(&Acquaintances { introductions_pem: String::new(), members })?;
        // With another seed, new files are cut into other chunks, and so no longer deduplicate against old ones.
        if keystore.gear_seed()?.is_none() {
            keystore.put_gear_seed(&Secret::new(platform.seed.bytes()))?;
        }
        Ok(())
    }
}

/// Returns the sites whose private keys the nodes should hold.
fn sites_with_read_key(view: &View) -> Result<Vec<Site>> {
    let mut granted = Vec::new();
    for site in read(view, View::sites)? {
        if read(view, |view| ReadKey::is_granted(view, site.repository))? {
            granted.push(site);
        }
    }
    Ok(granted)
}

/// Returns what makes the operations that register the key and the authority of an imported node. For any other node there are none.
/// Blocks.
pub fn register_new_key(
    keystore: &Keystore,
    node: NodeId,
) -> Result<impl FnOnce(&View) -> Result<Vec<Operation>, ClusterError> + use<>, KeystoreError> {
    let key = keystore.node()?.map(|credentials| credentials.fingerprint()).transpose()?.map(|key| key.to_string());
    let roots = keystore.roots()?;
    Ok(move |view: &View| {
        let registered = view.node(node)?.key_fingerprint;
        let Some(key_fingerprint) = key.filter(|key| *key != registered) else { return Ok(Vec::new()) };
        let mut operations = Vec::new();
        let rotated = view.record::<Roots>(Roots::NAME)?.map(|stored| stored.value);
        let own = roots.as_ref().map(Roots::first_pem);
        if rotated.is_some_and(|rotated| Some(rotated.first_pem()) != own) {
            let update = RecordUpdate::default().delete::<Roots>(Roots::NAME, Condition::Any);
            operations.push(update.delete::<NextRoot>(Roots::NAME, Condition::Any).into());
        }
        operations.push(Operation::Register(Registration::ReplaceNodeKey { node, key_fingerprint }));
        Ok(operations)
    })
}
