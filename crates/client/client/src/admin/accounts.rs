//! Accounts and groups, and the Active Directory domain that supplies some of them.

use std::collections::BTreeMap;

use wire::v1;

use crate::{Client, Result};

impl Client {
    /// Lists all accounts whose names contain `filter`.
    pub async fn all_accounts(&self, filter: &str) -> Result<Vec<v1::UserAccount>> {
        let filter = v1::ListAccountsRequest { filter: filter.to_owned(), ..Default::default() };
        let action = "list the accounts";
        Ok(all_pages!(self, action, accounts.list_accounts(ListAccountsRequest { ..filter }).accounts).accounts)
    }

    /// Lists all groups whose names contain `filter`.
    pub async fn all_groups(&self, filter: &str) -> Result<Vec<v1::Group>> {
        let filter = v1::ListAccountsRequest { filter: filter.to_owned(), ..Default::default() };
        let action = "list the groups";
        Ok(all_pages!(self, action, accounts.list_groups(ListAccountsRequest { ..filter }).groups).groups)
    }

    /// Lists every way in that a user has. It adds items of the kind `link`, and a `session` for each other connection on
    /// which the user's UID has files open, to those of `Accounts.GetAccess`.
    pub async fn user_access(&self, name: &str) -> Result<Vec<v1::AccessItem>> {
        let request = v1::AccountName { name: name.to_owned() };
        let v1::AccountAccess { uid, principals, mut items } = self.get_access(request).await?;
        let mut connections = BTreeMap::new();
        for file in self.open_files(v1::ListOpenFilesRequest::default()).await?.files {
            let actor = file.actor.filter(|actor| uid.is_some() && actor.uid == uid);
            connections.extend(actor.map(|actor| (file.id, actor.description)));
        }
        connections.retain(|id, _| items.iter().all(|item| item.name != *id));
        for (name, detail) in connections {
            items.push(v1::AccessItem { kind: "session".to_owned(), name, detail, open: true });
        }
        for link in self.shares().await? {
            // The link of a client belongs to the UID that it was made as; that of an admin to the owner of the file.
            if principals.contains(&link.creator) || (Some(link.owner) == uid && link.creator.starts_with("client ")) {
                let (detail, open) = (crate::printable(&link.path), link.state() == v1::ShareState::Active);
                items.push(v1::AccessItem { kind: "link".to_owned(), name: link.id, detail, open });
            }
        }
        Ok(items)
    }

    rpcs! {
        /// Joins an Active Directory domain.
        join_domain(JoinDomainRequest) -> SmbDomain = smb.join_domain, "join the domain", Long, or_locally;
        /// Returns the part of [`Self::user_access`] that follows from the accounts.
        get_access(AccountName) -> AccountAccess = accounts.get_access, "list the access of the user";
        /// Creates a local account.
        create_account(CreateAccountRequest) -> UserAccount = accounts.create_account, "create the account";
        /// Creates several local accounts, or none.
        import_accounts(ImportAccountsRequest) -> ImportAccountsResponse = accounts.import_accounts, "import the accounts";
        /// Changes the groups or rights of a local account, or resets its one-time code.
        update_account(UpdateAccountRequest) -> UserAccount = accounts.update_account, "update the account";
        /// Returns an account.
        get_account(AccountName) -> UserAccount = accounts.get_account, "get the account";
        /// Lists one page of accounts.
        list_accounts(ListAccountsRequest) -> ListAccountsResponse = accounts.list_accounts, "list the accounts";
        /// Deletes a local account, and revokes its certificates.
        delete_account(AccountName) -> AccountDeleted = accounts.delete_account, "delete the account";
        /// Sets or removes the password of a local account.
        set_password(SetPasswordRequest) -> UserAccount = accounts.set_password, "set the password";
        /// Creates a local group.
        create_group(CreateGroupRequest) -> Group = accounts.create_group, "create the group";
        /// Lists one page of groups.
        list_groups(ListAccountsRequest) -> ListGroupsResponse = accounts.list_groups, "list the groups";
        /// Deletes a local group that has no members.
        delete_group(AccountName) -> AccountDeleted = accounts.delete_group, "delete the group";
        /// Translates IDs to names, and names to IDs.
        resolve_accounts(ResolveRequest) -> ResolveResponse = accounts.resolve, "look up the accounts";
        /// Returns what the console demands at a sign-in.
        get_sign_in_policy(GetSignInPolicyRequest) -> SignInPolicy = accounts.get_sign_in_policy, "get the sign-in policy";
        /// Sets what the console demands at a sign-in.
        set_sign_in_policy(SignInPolicy) -> SignInPolicy = accounts.set_sign_in_policy, "set the sign-in policy";
        /// Returns the Active Directory domain.
        smb_domain(GetDomainRequest) -> SmbDomain = smb.get_domain, "get the domain";
        /// Leaves the Active Directory domain.
        leave_domain(LeaveDomainRequest) -> LeaveDomainResponse = smb.leave_domain, "leave the domain";
        /// Copies the domain's users and groups now.
        refresh_domain(GetDomainRequest) -> SmbDomain = smb.refresh_domain, "refresh the domain's accounts", Long;
    }
}
