//! The Active Directory domain.

use auth::Caller;
use axum::extract::Form;
use maud::{Markup, html};
use wire::v1;

use crate::form::{Fields, Frame};
use crate::{Page, PageResult, ui};

pub const PATH: &str = "/users/domain";
pub const REFRESH_PATH: &str = "/users/domain/refresh";
pub const LEAVE_PATH: &str = "/users/domain/leave";
const JOIN: Frame<'static> = Frame {
    title: "Join a domain",
    action: PATH,
    method: "Smb/JoinDomain",
    button: "Join domain",
    confirm: Some("Join the domain? All SMB clients are disconnected."),
};

pub async fn show(page: Page) -> PageResult {
    render(&page, &Fields::of(&[("user", "Administrator")])).await
}

pub async fn join(page: Page, Form(fields): Form<Fields>) -> PageResult {
    page.require_confidential()?;
    let replace_domain = match fields.is_confirmed("replace_domain") {
        Ok(is_confirmed) => is_confirmed,
        Err(error) => return render(&page, &fields.rejected(error)).await,
    };
    let request = v1::JoinDomainRequest {
        realm: fields.text("realm").to_owned(),
        computer: fields.text("computer").to_owned(),
        server: fields.text("server").to_owned(),
        user: fields.text("user").to_owned(),
        password: fields.exact("password").to_owned(),
        replace_domain,
    };
    let client = page.client().await?;
    match Box::pin(client.join_domain(request)).await {
        Ok(domain) => Ok(page.redirect(PATH, format!("Joined {}.", domain.realm))),
        Err(error) => render(&page, &fields.rejected(error.into())).await,
    }
}

pub async fn refresh(page: Page) -> PageResult {
    page.client().await?.refresh_domain(v1::GetDomainRequest {}).await?;
    Ok(page.redirect(PATH, "Copied the domain's users and groups."))
}

pub async fn leave(page: Page) -> PageResult {
    page.client().await?.leave_domain(v1::LeaveDomainRequest {}).await?;
    Ok(page.redirect(PATH, "Left the domain. The computer account remains in it."))
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let domain = page.client().await?.smb_domain(v1::GetDomainRequest {}).await?;
    let mut realms = None;
    if page.may(JOIN.method) && !matches!(page.caller(), Caller::Local { .. }) {
        realms = Some(page.api().smb().list_realms(v1::ListRealmsRequest {}).await?.into_inner().realms);
    }
    let body = html! {
        @if domain.realm.is_empty() {
            (ui::empty("No domain", "In an Active Directory domain, its users and groups work like local ones."))
            (join_card(page, fields, realms.as_deref()))
        } @else {
            (fields.error(page))
            (membership(page, &domain))
        }
    };
    Ok(fields.respond(page.render("Domain", body)))
}

fn membership(page: &Page, domain: &v1::SmbDomain) -> Markup {
    let facts = [
        ("Workgroup", html! { (domain.workgroup) }),
        ("Computer", html! { (domain.computer) }),
        ("Controller", html! { @if domain.server.is_empty() { "located through DNS" } @else { (domain.server) } }),
    ];
    let question = "Leave the domain? All SMB clients are disconnected, and its users lose access.";
    let body = html! {
        (ui::facts(&facts))
        p.muted { "Its users and groups are copied every five minutes." }
        div.actions {
            (page.button_for("Smb/RefreshDomain", REFRESH_PATH, "Refresh now", None))
            (page.button_for("Smb/LeaveDomain", LEAVE_PATH, "Leave", Some(question)))
        }
    };
    ui::card(&domain.realm, body)
}

/// `realms` are the domains that the user may join, or `None` for a user of the node's own socket, who may join any.
fn join_card(page: &Page, fields: &Fields, realms: Option<&[String]>) -> Markup {
    let others = ui::shell(html! {
        p { "For another domain, or to name a controller, run this on a node, and open the link that it prints:" }
        (ui::command("sudo holdfast console --socket /run/holdfast/holdfastd.sock"))
    });
    if realms.is_some_and(<[_]>::is_empty) {
        let reason = "This server has no DNS search domain. Give it that of your Active Directory, and a controller as its DNS \
                      server, such as through DHCP. The server trusts the domain that it joins, so its own settings must name it.";
        return ui::card(JOIN.title, html! { (fields.error(page)) p { (reason) } (others) });
    }
    let controls = html! {
        div.fields {
            @if let Some(realms) = realms {
                @let choices = Vec::from_iter(realms.iter().map(|realm| (realm.as_str(), realm.as_str())));
                (fields.select("realm", "Domain", "One that the server's own settings name. DNS locates its controller.", &choices))
            } @else {
                (fields.required("realm", "Domain", "Such as `ad.example.org`."))
                (fields.input("server", "Controller", "If empty, DNS locates one."))
            }
            (fields.required("computer", "Computer name", "The cluster's name in the domain, such as `nas`."))
        }
        div.fields {
            (fields.required("user", "User", "An account that may add computers."))
            (fields.secret("password", "Password", "It is not stored."))
        }
        (fields.risky_checkbox("replace_domain", "Replace an earlier domain, although the new one's users get the same IDs", "They can then open the files of the former users."))
        @if realms.is_some() { (others) }
    };
    fields.confidential_card(page, &JOIN, controls)
}
