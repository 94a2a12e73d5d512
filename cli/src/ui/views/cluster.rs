//! The members, and the recent elections.

use maud::{Markup, html};
use quorate::NodeId;

use super::table;
use crate::{
    elections, fleet::Statuses, format, members::role_and_state, status::troubles,
    ui::state::Latest,
};

pub(in crate::ui) fn render(latest: &Latest) -> Markup {
    let Some(sample) = &latest.statuses else { return html! {} };
    let statuses = &*sample.value;
    let status = &statuses.asked;
    let figures = [
        ("Release", status.release.to_string()),
        ("Term", status.term.to_string()),
        ("Znodes", status.znodes.to_string()),
        ("Tree", format::bytes(status.tree_bytes)),
        ("Sessions", status.sessions.to_string()),
    ];
    let troubles = statuses.all().flat_map(|status| {
        troubles(status, &statuses.names).into_iter().map(|trouble| (status.id, trouble))
    });
    let troubles: Vec<_> = troubles.collect();
    let elections = elections::merge(statuses);
    html! {
        .figures {
            @for (name, value) in figures { section { span.quiet { (name) } b { (value) } } }
        }
        @if !troubles.is_empty() {
            section #problems { h2 { "Problems" } ul.problems {
                @for (member, trouble) in troubles {
                    li {
                        span.badge.bad { "member " (statuses.names.label(member)) }
                        span { (format::text(&trouble, 400)) }
                    }
                }
            } }
        }
        section #members {
            h2 { "Members" small { (status.members.len()) } }
            (table(&HEADS, status.members.keys().map(|member| row(*member, statuses))))
        }
        section #elections {
            h2 { "Recent elections" }
            @if elections.is_empty() { p.quiet { "No member has lost a leader since it started." } }
            ul.elections {
                @for election in elections.iter().rev() {
                    li {
                        (election.summary())
                        @for reason in election.reasons() {
                            p.quiet { (format::text(&reason, 400)) }
                        }
                    }
                }
            }
        }
    }
}

fn row(member: NodeId, statuses: &Statuses) -> Vec<String> {
    let (role, state) = role_and_state(&statuses.asked, member);
    // `asked` marks the member that the command is connected to. The page asks all members, so it
    // does not single that one out.
    let state = if state == "asked" { "answers" } else { state };
    let address = format::text(statuses.names.address(member).unwrap_or_default(), 64);
    let mut cells = vec![member.to_string(), role.to_owned(), state.to_owned(), address];
    // A member that lags may not know the latest commit, so the highest of all members counts.
    let commit = statuses.all().map(|status| status.commit).max().unwrap_or(0);
    if let Some(own) = statuses.all().find(|status| status.id == member) {
        cells.extend([
            commit.saturating_sub(own.applied).to_string(),
            format::bytes(own.disk.log_bytes.saturating_add(own.disk.snapshot_bytes)),
            own.disk.free_bytes.map(format::bytes).unwrap_or_default(),
            own.watches.to_string(),
        ]);
    }
    // A member that has not answered has empty cells.
    cells.resize(HEADS.len(), String::new());
    cells
}

const HEADS: [&str; 8] =
    ["Id", "Role", "State", "Address", "Entries behind", "Disk used", "Disk free", "Watches"];
