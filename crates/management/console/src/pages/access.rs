//! The controls that say who has access to an export or a file.
//!
//! A form carries only the changes, so that saving it does not undo what someone else has changed meanwhile.

use maud::{Markup, html};
use wire::v1;

use super::names::{self, Namesakes, SUGGESTIONS_MAX};
use crate::form::Fields;
use crate::{Page, PageError, Result};

/// The control of an existing entry is named by this and the entry's `who`.
const ENTRY_PREFIX: &str = "entry.";
const REMOVE: &str = "remove";
const NEW_ROWS: usize = 3;
const LEVELS: [(&str, &str); 3] = [("write", "Read and write"), ("read", "Read"), ("none", "No access")];
/// The entries that every ACL has, and their labels.
const CLASSES: [(&str, &str); 3] =
    [("owner", "Owner"), ("owning-group", "Owning group"), ("everyone", "Everyone else")];

/// The changes in a submitted form.
#[derive(Default)]
pub struct Changes {
    pub set: Vec<v1::AclEntry>,
    pub remove: Vec<String>,
}

impl Changes {
    pub async fn parse(page: &Page, fields: &Fields) -> Result<Self> {
        let mut changes = Self::default();
        for who in fields.suffixes(ENTRY_PREFIX) {
            match fields.optional(&format!("{ENTRY_PREFIX}{who}")) {
                Some(level) if level == REMOVE => changes.remove.push(who),
                Some(level) => changes.set.push(v1::AclEntry { who, level }),
                None => {}
            }
        }
        for row in 0..NEW_ROWS {
            let control = format!("who{row}");
            if let Some(text) = fields.optional(&control) {
                let who = Box::pin(qualify(page, text)).await.map_err(|error| error.at(&control))?;
                changes.set.push(v1::AclEntry { who, level: fields.text(&format!("level{row}")).to_owned() });
            }
        }
        Ok(changes)
    }

    /// Returns `entries` with these changes.
    pub fn applied_to(self, mut entries: Vec<v1::AclEntry>) -> Vec<v1::AclEntry> {
        entries.retain(|entry| !self.remove.contains(&entry.who));
        for new in self.set {
            entries.retain(|entry| entry.who != new.who);
            entries.push(new);
        }
        entries
    }
}

/// Puts `user:` or `group:` before a bare name.
async fn qualify(page: &Page, text: String) -> Result<String> {
    if text.contains(':') || CLASSES.iter().any(|(who, _)| *who == text) {
        return Ok(text);
    }
    match names::look_up(page, &text).await? {
        Namesakes { uid: Some(_), gid: None } => Ok(format!("user:{text}")),
        Namesakes { uid: None, gid: Some(_) } => Ok(format!("group:{text}")),
        Namesakes { uid: None, gid: None } => Err(names::unknown("user or group", &text)),
        _ => Err(PageError::invalid(format!("`{text}` is ambiguous: enter `user:{text}` or `group:{text}`."))),
    }
}

/// Returns the names that [`controls`] suggests. A page includes them once.
pub async fn suggestions(page: &Page) -> Result<Markup> {
    let client = page.client().await?;
    let request = v1::ListAccountsRequest { page_size: SUGGESTIONS_MAX, ..Default::default() };
    let groups = client.list_groups(request.clone()).await?.groups;
    let users = client.list_accounts(request).await?.accounts;
    Ok(html! {
        datalist #trustees {
            @for group in &groups { option value={ "group:" (group.name) } {} }
            @for user in &users { @if user.uid.is_some() { option value={ "user:" (user.name) } {} } }
        }
    })
}

/// A choice for each existing entry, and rows for new ones.
pub fn controls(fields: &Fields, entries: &[v1::AclEntry]) -> Markup {
    html! {
        @if !entries.is_empty() {
            div.entries { @for entry in entries { (entry_control(fields, entry)) } }
            p.muted { "A user's own entry decides. Otherwise the user gets the most that any of their groups allows." }
        }
        @for row in 0..NEW_ROWS {
            div.grant {
                (fields.suggesting(&format!("who{row}"), "Group or user", "", "trustees"))
                (fields.select(&format!("level{row}"), "Access", "", &LEVELS))
            }
        }
    }
}

fn entry_control(fields: &Fields, entry: &v1::AclEntry) -> Markup {
    let mut options = vec![("", level_label(&entry.level))];
    options.extend(LEVELS.into_iter().filter(|(level, _)| *level != entry.level));
    if entry.who.contains(':') {
        options.push((REMOVE, "Remove the entry"));
    }
    fields.select(&format!("{ENTRY_PREFIX}{}", entry.who), &label(&entry.who), "", &options)
}

/// The entries as text.
pub fn summary(entries: &[v1::AclEntry]) -> Markup {
    html! {
        @for entry in entries { div { (label(&entry.who)) " " span.muted { (level_label(&entry.level).to_lowercase()) } } }
    }
}

/// Says who has access to a share, and which.
pub fn of_share(export: &v1::Export) -> Markup {
    let entries = &export.effective_access;
    let who = |who: &str| if who == "everyone" && entries.len() == 1 { "Everyone".to_owned() } else { label(who) };
    let level = |level: &str| match (export.homes, level) {
        (true, "write") => "own home folder only".to_owned(),
        (true, "read") => "own home folder only, read-only".to_owned(),
        _ => level_label(level).to_lowercase(),
    };
    html! {
        @for entry in entries { div { (who(&entry.who)) " " span.muted { (level(&entry.level)) } } }
        @if entries.is_empty() { span.muted { "nobody" } }
    }
}

fn label(who: &str) -> String {
    let text = match who.split_once(':') {
        Some(("group", "authenticated")) => "Every account".to_owned(),
        Some(("group", name)) => format!("Group {name}"),
        Some((_, name)) => format!("User {name}"),
        None => CLASSES.into_iter().find(|(class, _)| *class == who).map_or(who, |(_, label)| label).to_owned(),
    };
    web::name::display(text.as_bytes())
}

fn level_label(level: &str) -> &str {
    LEVELS.into_iter().find(|(name, _)| *name == level).map_or(level, |(_, label)| label)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(who: &str, level: &str) -> v1::AclEntry {
        v1::AclEntry { who: who.to_owned(), level: level.to_owned() }
    }

    #[test]
    fn changes_keep_the_entries_that_they_do_not_name() {
        let changes = Changes { set: vec![entry("user:ann", "read")], remove: vec!["user:bob".to_owned()] };
        let current = vec![entry("user:ann", "write"), entry("user:bob", "write"), entry("group:new", "read")];
        assert_eq!(changes.applied_to(current), [entry("group:new", "read"), entry("user:ann", "read")]);
    }
}
