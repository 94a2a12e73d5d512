//! The members, and the recent elections.

use std::collections::BTreeMap;

use maud::{Markup, html};
use quorate::NodeId;

use super::table;
use crate::{
    elections,
    fleet::Statuses,
    format,
    members::role_and_state,
    print,
    status::{silent_members, troubles},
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
    let troubles = troubles_by_subject(statuses);
    let elections = elections::merge(statuses);
    html! {
        .figures {
            @for (name, value) in figures { section { span.quiet { (name) } b { (value) } } }
        }
        @if !troubles.is_empty() {
            section #problems { h2 { "Problems" } ul.problems {
                @for (trouble, member) in troubles {
                    li {
                        span.badge.bad {
                            @if let Some(member) = member {
                                "member " (statuses.names.label(member))
                            } @else { "cluster" }
                        }
                        span { (print::line(&trouble)) }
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
                            p.quiet { (print::line(&reason)) }
                        }
                    }
                }
            }
        }
    }
}

/// Returns each trouble once, with the member that it is about, unless it concerns several.
fn troubles_by_subject(statuses: &Statuses) -> BTreeMap<String, Option<NodeId>> {
    let mut subjects = BTreeMap::new();
    for status in statuses.all() {
        for trouble in troubles(status, &statuses.names) {
            subjects
                .entry(trouble)
                .and_modify(|subject| *subject = None)
                .or_insert(Some(status.id));
        }
    }
    // A member that is down is reported by the healthy ones.
    let silent = statuses.all().flat_map(silent_members);
    subjects.extend(silent.map(|(member, trouble)| (trouble, Some(member))));
    subjects
}

fn row(member: NodeId, statuses: &Statuses) -> Vec<String> {
    let (role, state) = role_and_state(&statuses.asked, member);
    // `asked` marks the member that the command is connected to. The page asks all members, so it
    // does not single that one out.
    let state = if state == "asked" { "answers" } else { state };
    let address = print::line(statuses.names.address(member).unwrap_or_default());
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
