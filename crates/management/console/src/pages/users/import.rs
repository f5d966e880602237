//! Creates users from a table: a CSV file (RFC 4180) as a spreadsheet saves it, or cells that were copied from one.

use axum::extract::{Form, Multipart};
use maud::{Markup, html};
use types::UserRole;
use web::format;
use wire::{Numbered as _, v1};

use crate::form::Fields;
use crate::sessions::random_token;
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

pub const PATH: &str = "/users/import";
pub const CONFIRM_PATH: &str = "/users/import/confirm";
/// The name of both controls: the file and the text.
const FIELD: &str = "table";
const COLUMNS: [&str; 5] = ["name", "full name", "password", "groups", "role"];
const EXAMPLE: &str = "name,full name,password,groups\nann,Ann Lee,a long first password,finance; Sales Team";
/// The most problems that an error lists.
const PROBLEMS_MAX: usize = 20;

/// An account, and the row that describes it, counted from 1 like a spreadsheet's.
struct Row {
    number: u64,
    account: Result<v1::CreateAccountRequest, String>,
}

pub async fn show(page: Page) -> PageResult {
    render(&page, &Fields::default())
}

/// A table that has been checked. It stays on the node until it is confirmed, because it may have passwords.
pub struct Pending {
    /// Tells the confirmation of this preview from that of an earlier one in another tab.
    token: String,
    rows: Vec<u64>,
    accounts: Vec<v1::CreateAccountRequest>,
}

pub async fn submit(page: Page, upload: Multipart) -> PageResult {
    let fields = Fields::read_upload(upload, &[FIELD]).await?;
    match Box::pin(check(&page, fields.exact(FIELD))).await {
        Err(error) => render(&page, &fields.rejected(error)),
        response => response,
    }
}

pub async fn confirm(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let pending = page.session.pending_import.lock().take_if(|pending| pending.token == fields.text("token"));
    let importing = async {
        let pending = pending
            .ok_or_else(|| PageError::invalid("This preview has been used or replaced. Choose the table again."))?;
        let new_groups = send(&page, &pending, false).await?;
        let created = format::plural(pending.accounts.len() as u64, "user", "users");
        let groups = if new_groups.is_empty() {
            String::new()
        } else {
            format!(", and these groups: {}", new_groups.join(", "))
        };
        Ok(format!("Created {created}{groups}."))
    };
    match Box::pin(importing).await {
        Ok(notice) => Ok(page.redirect("/users", notice)),
        Err(error) => render(&page, &fields.rejected(error)),
    }
}

fn render(page: &Page, fields: &Fields) -> PageResult {
    page.require("Accounts/ImportAccounts", "Only an admin can import users.")?;
    let form = html! {
        form method="post" action=(PATH) enctype="multipart/form-data" {
            (page.csrf()) (fields.error(page)) (controls()) button.primary { "Preview" }
        }
    };
    Ok(fields.respond(page.render("Import users", html! { section.card { (form) } })))
}

/// The controls, for a form of the type `multipart/form-data`. They start empty, because the table may have passwords.
fn controls() -> Markup {
    let columns = "The first row names the columns: `name`, and any of `full name`, `password`, `groups` and `role`. \
                   Separate groups by commas or semicolons. Those that do not exist are created. If any row has a mistake, nobody is created.";
    html! {
        p { (ui::message(columns)) }
        (ui::field("CSV file", "In Excel, save it as CSV UTF-8.", html! { input type="file" name=(FIELD) accept=".csv,.txt"; }))
        (ui::field("Or paste the table", "", html! {
            textarea.mono name=(FIELD) rows="5" placeholder=(EXAMPLE) autocomplete="off" spellcheck="false" {}
        }))
    }
}

/// Checks a table, and shows what importing it would create.
async fn check(page: &Page, table: &str) -> PageResult {
    let mut pending =
        Pending { token: random_token(&page.app.environment.seed), rows: Vec::new(), accounts: Vec::new() };
    let mut problems = Vec::new();
    for Row { number, account } in parse(table)? {
        match account {
            Ok(account) => {
                pending.rows.push(number);
                pending.accounts.push(account);
            }
            Err(problem) => problems.push(format!("Row {number}: {problem}.")),
        }
    }
    refuse(&problems)?;
    if pending.accounts.iter().any(|account| account.password.is_some()) {
        page.require_confidential()?;
    }
    let body = preview(page, &pending, &send(page, &pending, true).await?);
    *page.session.pending_import.lock() = Some(pending);
    Ok(page.render("Import users", body))
}

/// Creates all the users and the groups that they lack, or nothing. Returns those groups.
async fn send(page: &Page, pending: &Pending, validate_only: bool) -> Result<Vec<String>> {
    let request = v1::ImportAccountsRequest { accounts: pending.accounts.clone(), validate_only };
    let response = page.api().accounts().import_accounts(request).await?.into_inner();
    let row = |index: u32| pending.rows.get(index as usize).copied().unwrap_or_default();
    refuse(&Vec::from_iter(
        response.problems.iter().map(|found| format!("Row {}: {}.", row(found.index), found.message)),
    ))?;
    Ok(response.new_groups)
}

fn preview(page: &Page, pending: &Pending, new_groups: &[String]) -> Markup {
    let groups = |account: &v1::CreateAccountRequest| {
        html! { @for group in &account.groups { div { (group) @if new_groups.contains(group) { " " (ui::badge(Tone::Info, "new")) } } } }
    };
    let table = ui::Table::of(&pending.accounts)
        .column("Name", |account| &account.name)
        .column("Full name", |account| ui::name(account.full_name.as_bytes()))
        .column("Groups", groups)
        .column("Role", |account| if account.role == 0 { "none" } else { account.role().name() })
        .column("Password", |account| if account.password.is_some() { "given" } else { "none" });
    let controls = html! {
        p { "Nobody has been created yet. Check the groups, since they decide who may open which share." }
        (table)
        input type="hidden" name="token" value=(pending.token);
        div.actions { button.primary { "Create these users" } a.button href=(PATH) { "Cancel" } }
    };
    ui::card("Preview", page.form(CONFIRM_PATH, controls))
}

fn refuse(problems: &[String]) -> Result<()> {
    let Some(listed) = problems.chunks(PROBLEMS_MAX).next() else { return Ok(()) };
    let count = format::plural(problems.len() as u64, "mistake", "mistakes");
    Err(PageError::invalid(format!("Nobody was created, because of {count}. {}", listed.join(" "))))
}

fn parse(table: &str) -> Result<Vec<Row>> {
    // The upload was decoded as UTF-8, and this character stands for what was not.
    if table.contains(char::REPLACEMENT_CHARACTER) {
        return Err(PageError::invalid("The file is not in UTF-8. In Excel, save it as CSV UTF-8."));
    }
    let table = table.trim_start_matches('\u{feff}');
    // Excel separates by semicolons where the comma is the decimal mark, and by tabs when cells are copied.
    let delimiter = table.bytes().take_while(|byte| *byte != b'\n').find(|byte| b",;\t".contains(byte));
    let mut builder = csv::ReaderBuilder::new();
    builder.delimiter(delimiter.unwrap_or(b',')).flexible(true).trim(csv::Trim::All);
    let mut reader = builder.from_reader(table.as_bytes());
    let heading = |text: &str| text.to_lowercase().replace('_', " ");
    let headings: Vec<_> = reader.headers().map_err(PageError::invalid)?.iter().map(heading).collect();
    // An unknown heading is not repeated in the error: without a first row of headings, it may be a password.
    let is_known = |heading: &String| heading.is_empty() || COLUMNS.contains(&heading.as_str());
    if !headings.iter().all(is_known) || !headings.iter().any(|heading| heading == "name") {
        let message =
            "The first row must name the columns: `name`, and any of `full name`, `password`, `groups` and `role`.";
        return Err(PageError::invalid(message));
    }
    let mut rows = Vec::new();
    for (number, record) in (2..).zip(reader.records()) {
        let record = record.map_err(PageError::invalid)?;
        if record.iter().any(|cell| !cell.is_empty()) {
            rows.push(Row { number, account: account(&headings, &record) });
        }
    }
    if rows.is_empty() {
        return Err(PageError::invalid("The table has no users below its first row."));
    }
    Ok(rows)
}

fn account(headings: &[String], record: &csv::StringRecord) -> Result<v1::CreateAccountRequest, String> {
    if record.iter().skip(headings.len()).any(|cell| !cell.is_empty()) {
        return Err("it has more cells than the first row; put text that contains the separator in quotes".to_owned());
    }
    let cell =
        |name: &str| headings.iter().zip(record).find(|(heading, _)| *heading == name).map_or("", |(_, cell)| cell);
    let role = match cell("role").to_lowercase().as_str() {
        "" | "none" => 0,
        name => UserRole::from_name(name).ok_or("the role must be empty, or viewer, operator or admin")?.number(),
    };
    // A space does not separate groups, or `Finance Interns` would get the files of `finance`.
    let group_name = |words: &str| Vec::from_iter(words.split_whitespace()).join("-").to_lowercase();
    let groups = cell("groups").split([',', ';']).map(group_name).filter(|group| !group.is_empty());
    Ok(v1::CreateAccountRequest {
        name: cell("name").to_lowercase(),
        full_name: cell("full name").to_owned(),
        password: Some(cell("password").to_owned()).filter(|password| !password.is_empty()),
        groups: groups.collect(),
        role,
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_read_as_spreadsheets_write_them() {
        for table in [
            "\u{feff}Name;Full name;Groups;\r\n;;;\r\nJo;\"Müller; \"\"Jo\"\", Dr.\";\"Sales; staff\";\r\n",
            "full_name, name, groups\n,,\n\"Müller; \"\"Jo\"\", Dr.\", jo, sales; staff",
            "name\tfull name\tgroups\tpassword\n\t\njo\tMüller; \"Jo\", Dr.\tsales,staff",
        ] {
            let [Row { number: 3, account: Ok(account) }] = &parse(table).unwrap()[..] else { panic!("{table}") };
            assert_eq!([&account.name, &account.full_name], ["jo", "Müller; \"Jo\", Dr."]);
            assert_eq!((account.groups.join("+").as_str(), &account.password), ("sales+staff", &None));
        }
    }

    #[test]
    fn group_of_two_words_is_one_group() {
        let rows = parse("name,groups\nivy,Finance  Interns; sales").unwrap();
        assert_eq!(rows[0].account.as_ref().unwrap().groups, ["finance-interns", "sales"]);
    }

    #[test]
    fn doubtful_tables_are_refused() {
        for (table, reason) in [
            ("", "first row must"),
            ("ann,secret", "first row must"),
            ("name,pasword\nann,secret", "first row must"),
            ("name\n", "no users"),
            ("name,full name\njo,M\u{fffd}ller", "UTF-8"),
        ] {
            let message = parse(table).err().unwrap().to_string();
            assert!(message.contains(reason) && !message.contains("secret"), "{message}");
        }
        let rows = parse("name,role,password\nann,boss\nbob,,split, password").unwrap();
        assert!(rows.iter().all(|row| row.account.is_err()));
    }
}
