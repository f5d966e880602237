//! Properties of the table of transitions, checked for every role that a new cluster can reach.

use roles::{COMMANDS, Event, Promotion, Role, Takeover};

/// Returns the events that an administrator or the cluster causes, with their names in the guide.
fn named_events() -> Vec<(String, Event)> {
    let owner = "00000000-0000-0000-0000-000000000001".parse().expect("it is a UUID");
    let found = Event::Supersede(Takeover { site: "cloud".to_owned(), owner });
    let own = [("its work is done".to_owned(), Event::Done), ("it finds a promotion".to_owned(), found)];
    let name = |line: &str| format!("`{}`", line.trim_start_matches("cluster "));
    own.into_iter().chain(COMMANDS.iter().map(|command| (name(&line_of(command)), command.event.clone()))).collect()
}

/// Returns the arguments of `holdfast` that run a command.
fn line_of(command: &roles::Command) -> String {
    (command.remedy)("JOB").command().expect("it is a command").trim_start_matches("holdfast ").to_owned()
}

fn events() -> Vec<Event> {
    let promotion = Promotion { grant: [1; 32], is_forced: false, new_authority: true };
    let others = [Event::Promote(promotion), Event::Detach { new_authority: true }];
    named_events().into_iter().map(|(_, event)| event).chain(others).collect()
}

fn roles() -> Vec<Role> {
    let mut roles = vec![Role::Primary];
    let mut visited = 0;
    while let Some(role) = roles.get(visited).cloned() {
        for next in events().iter().filter_map(|event| role.after(event).ok()) {
            if !roles.contains(&next) {
                roles.push(next);
            }
        }
        visited += 1;
    }
    roles
}

fn is_writable(role: &Role) -> bool {
    matches!(role, Role::Primary | Role::Detached)
}

#[test]
fn one_advised_command_makes_every_role_writable_without_a_site() {
    for role in roles().iter().filter(|role| !is_writable(role) && role.settled() != Role::Detached) {
        // The other ways to a writable role need the site.
        let escapes = |event: &Event| {
            role.after(event).is_ok_and(|next| next.settled() == Role::Detached || *event == Event::Cancel)
        };
        assert!(role.ways_on().iter().any(|command| escapes(&command.event)), "{role:?}");
    }
}

#[test]
fn refusals_advise_only_commands_that_are_accepted() {
    for role in roles() {
        for refusal in events().iter().filter_map(|event| role.after(event).err()) {
            let message = refusal.explain().for_shell();
            let advised = message.split('`').filter_map(|part| part.strip_prefix("holdfast "));
            let advised: Vec<_> = advised.filter(|line| *line != "status").collect();
            assert!(!advised.is_empty() || is_writable(&role.settled()), "{role:?}: {message}");
            for line in advised {
                let line = line.trim_end_matches(" --new-authority");
                let command = COMMANDS.iter().find(|command| line_of(command) == line).unwrap();
                assert!(role.after(&command.event).is_ok(), "{role:?}: {message}");
            }
        }
    }
}

#[test]
fn no_later_command_takes_back_a_new_authority() {
    for role in roles().iter().filter(|role| role.has_new_authority()) {
        // A promotion that has lost to another one is over, with all its options.
        let keeps_promotion = |event: &&Event| !matches!(event, Event::Supersede(_));
        for next in events().iter().filter(keeps_promotion).filter_map(|event| role.after(event).ok()) {
            assert!(next.has_new_authority() || is_writable(&next), "{role:?} becomes {next:?}");
        }
    }
}

fn name(role: &Role) -> String {
    match role {
        Role::StartingTest => "starting a test".to_owned(),
        Role::EndingTest { then } => format!("ending a test, then {}", name(then)),
        _ => format!("{role:?}").to_lowercase().chars().take_while(char::is_ascii_alphabetic).collect(),
    }
}

#[test]
fn guide_shows_the_table() {
    let mut rows = Vec::new();
    for role in roles() {
        let mut changes = Vec::<(String, String)>::new();
        for (cause, event) in named_events() {
            let Some(next) = role.after(&event).ok().as_ref().map(name).filter(|next| *next != name(&role)) else {
                continue;
            };
            match changes.iter_mut().find(|(_, known)| *known == next) {
                Some((causes, _)) => *causes = format!("{causes} or {cause}"),
                None => changes.push((cause, next)),
            }
        }
        rows.extend(changes.iter().map(|(causes, next)| format!("| {} | {causes} | {next} |", name(&role))));
    }
    rows.sort();
    rows.dedup();
    let guide = include_str!("../../../../docs/standby.md").lines();
    let table = guide.skip_while(|line| *line != "| Role | Event | Next role |").skip(2);
    let mut shown: Vec<_> = table.take_while(|line| !line.is_empty()).collect();
    shown.sort_unstable();
    assert!(shown == rows, "docs/standby.md must have these rows:\n{}", rows.join("\n"));
}
