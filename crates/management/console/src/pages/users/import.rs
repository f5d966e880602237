//! Creates users from a table: a CSV file (RFC 4180) as a spreadsheet saves it, or cells that were copied from one.

use axum::extract::Multipart;
use maud::{Markup, html};
use types::UserRole;
use web::format;
use wire::{Numbered as _, v1};

use crate::form::Fields;
use crate::{Page, PageError, PageResult, Result, ui};

pub const PATH: &str = "/users/import";
/// The name of both controls: the file and the text.
const FIELD: &str = "table";
const COLUMNS: [&str; 5] = ["name", "full name", "password", "groups", "role"];
const EXAMPLE: &str = "name,full name,password,groups\nann,Ann Lee,a long first password,finance staff";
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

pub async fn submit(page: Page, upload: Multipart) -> PageResult {
    let fields = Fields::read_upload(upload, &[FIELD]).await?;
    match Box::pin(import(&page, fields.exact(FIELD))).await {
        Ok(notice) => Ok(page.redirect("/users", notice)),
        Err(error) => render(&page, &fields.rejected(error)),
    }
}

fn render(page: &Page, fields: &Fields) -> PageResult {
    page.require("Accounts/ImportAccounts", "Only an admin can import users.")?;
    let form = html! {
        form method="post" action=(PATH) enctype="multipart/form-data" {
            (page.csrf()) (fields.error(page)) (controls()) button.primary { "Import users" }
        }
    };
    Ok(fields.respond(page.render("Import users", html! { section.card { (form) } })))
}

/// The controls, for a form of the type `multipart/form-data`. They start empty, because the table may have passwords.
fn controls() -> Markup {
    let columns = "The first row names the columns: `name`, and any of `full name`, `password`, `groups` and `role`. \
                   Groups that do not exist are created. If any row has a mistake, nobody is created.";
    html! {
        p { (ui::message(columns)) }
        (ui::field("CSV file", "In Excel, save it as CSV UTF-8.", html! { input type="file" name=(FIELD) accept=".csv,.txt"; }))
        (ui::field("Or paste the table", "", html! {
            textarea.mono name=(FIELD) rows="5" placeholder=(EXAMPLE) autocomplete="off" spellcheck="false" {}
        }))
    }
}

/// Creates all the users in a table and the groups that they lack, or nothing. Returns the notice.
async fn import(page: &Page, table: &str) -> Result<String> {
    let rows = parse(table)?;
    let (mut numbers, mut accounts, mut problems) = (Vec::new(), Vec::new(), Vec::new());
    for Row { number, account } in rows {
        match account {
            Ok(account) => {
                numbers.push(format!("Row {number}"));
                accounts.push(account);
            }
            Err(problem) => problems.push(format!("Row {number}: {problem}.")),
        }
    }
    refuse(&problems)?;
    if accounts.iter().any(|account| account.password.is_some()) {
        page.require_confidential()?;
    }
    let mut notice = format!("Created {}", format::plural(accounts.len() as u64, "user", "users"));
    let response = page.api().accounts().import_accounts(v1::ImportAccountsRequest { accounts }).await?.into_inner();
    let label = |index: u32| numbers.get(index as usize).map_or("", String::as_str);
    let problems = response.problems.iter().map(|found| format!("{}: {}.", label(found.index), found.message));
    refuse(&Vec::from_iter(problems))?;
    if !response.new_groups.is_empty() {
        notice = format!("{notice}, and these groups: {}", response.new_groups.join(", "));
    }
    Ok(notice + ".")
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
    let groups = cell("groups").split([' ', ',', ';']).filter(|group| !group.is_empty());
    Ok(v1::CreateAccountRequest {
        name: cell("name").to_lowercase(),
        full_name: cell("full name").to_owned(),
        password: Some(cell("password").to_owned()).filter(|password| !password.is_empty()),
        groups: groups.map(str::to_lowercase).collect(),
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
            "full_name, name, groups\n,,\n\"Müller; \"\"Jo\"\", Dr.\", jo, sales staff",
            "name\tfull name\tgroups\tpassword\n\t\njo\tMüller; \"Jo\", Dr.\tsales,staff",
        ] {
            let [Row { number: 3, account: Ok(account) }] = &parse(table).unwrap()[..] else { panic!("{table}") };
            assert_eq!([&account.name, &account.full_name], ["jo", "Müller; \"Jo\", Dr."]);
            assert_eq!((account.groups.join("+").as_str(), &account.password), ("sales+staff", &None));
        }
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
