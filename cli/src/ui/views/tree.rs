//! A znode, and its children by size.

use std::iter::successors;

use maud::{Markup, html};
use quorate::{
    Consistency, Error, Path,
    tree::{Acl, Grant, Principal},
};

use super::head;
use crate::{
    format, print,
    ui::{
        page::{Query, View},
        state::State,
    },
};

pub(in crate::ui) fn render(state: &State, query: &Query) -> Markup {
    let path = Path::new(if query.path.is_empty() { "/" } else { &query.path });
    let content = path.map_err(Error::from).map(|path| {
        let content = znode(state, &path, query.shows_value).unwrap_or_else(failure);
        html! { (breadcrumbs(&path)) (content) }
    });
    content.unwrap_or_else(failure)
}

fn failure(error: Error) -> Markup {
    html! { p.banner { (format::text(&error.to_string(), 400)) } }
}

/// Describes an ACL as ZooKeeper does, without the hashes of passwords.
fn describe(acl: &Acl) -> String {
    let entry = |Grant { principal, rights }: &Grant| match principal {
        Principal::World => format!("world:anyone:{rights}"),
        Principal::Digest(digest) => format!("digest:{}:{rights}", digest.user()),
        Principal::Ip { addr, bits } => format!("ip:{addr}/{bits}:{rights}"),
        Principal::X509(subject) => format!("x509:{}:{rights}", subject.as_str()),
        // The remaining principal is ZooKeeper's `auth`, which has no id.
        _ => format!("auth::{rights}"),
    };
    acl.grants().iter().map(entry).collect::<Vec<_>>().join(", ")
}

fn link(path: &Path) -> String {
    View::Tree.link(&[("path", path.as_str())])
}

/// Renders the path, with a link to each of its nearest ancestors.
fn breadcrumbs(path: &Path) -> Markup {
    let ancestors: Vec<Path> =
        successors(Some(path.clone()), Path::parent).take(ANCESTORS_MAX).collect();
    html! {
        h1.path {
            @for ancestor in ancestors.iter().rev() {
                a href=(link(ancestor)) { (format::text(ancestor.name(), 60)) "/" }
            }
        }
    }
}

fn znode(state: &State, path: &Path, shows_value: bool) -> Result<Markup, Error> {
    // This scans the subtree for its size and its largest children, or reuses a recent scan.
    let sample = state.usage(path)?;
    let usage = &sample.value;
    let (data, stat) = state.client.get(path, Consistency::Linearizable).wait()?;
    let acl = state.client.get_acl(path, Consistency::Local).wait();
    // The rest of the page is still useful if the ACL cannot be read.
    let acl = acl.map_or_else(|error| error.to_string(), |(acl, _)| describe(&acl));
    let shown = String::from_utf8_lossy(&data[..data.len().min(VALUE_BYTES_MAX)]);
    let facts = [
        ("Kind", print::kind(&stat).to_owned()),
        ("Owner", stat.owner.map_or("none".to_owned(), |owner| owner.to_string())),
        ("Version", stat.version.to_string()),
        ("Created", format::time(stat.ctime_ms)),
        ("Modified", format::time(stat.mtime_ms)),
        ("ACL", format::text(&acl, 400)),
    ];
    let taken_ms = format::now_ms().saturating_sub(format::millis(sample.taken_at.elapsed()));
    let znodes = format::count(usage.totals.znodes.try_into().unwrap_or(usize::MAX), "znode");
    let unlisted = usage.children.saturating_sub(usage.largest.len() as u64);
    Ok(html! {
        p.quiet {
            (format::bytes(usage.totals.bytes)) " in " (znodes) ", at "
            (format::time(taken_ms))
            ". Reload to measure again."
            @if usage.totals.unreadable > 0 {
                " ACLs hide the contents of " (usage.totals.unreadable) "."
            }
        }
        @if !usage.largest.is_empty() {
            section #children {
                h2 { "Children by size" small { (usage.children) } }
                .scroll { table {
                    (head(&["Name", "Share", "Size", "Znodes", "Ephemeral"]))
                    tbody { @for child in &usage.largest { tr {
                        @let name = format::text(child.path.name(), 100);
                        td { a.path href=(link(&child.path)) { (name) } }
                        td.share { progress value=(child.totals.bytes) max=(usage.totals.bytes) {} }
                        td { (format::bytes(child.totals.bytes)) }
                        td { (child.totals.znodes) }
                        td { (child.totals.ephemerals) }
                    } } }
                } }
                @if unlisted > 0 { p.quiet { "and " (unlisted) " smaller ones" } }
            }
        }
        section #znode {
            h2 { "This znode" }
            dl {
                @for (name, value) in facts { dt { (name) } dd { (value) } }
                dt { "Value" }
                dd {
                    (format::bytes(stat.data_length))
                    @if !shows_value && !data.is_empty() {
                        " " a href={ (link(path)) "&value" } { "Show" }
                    }
                    @if shows_value && data.len() > VALUE_BYTES_MAX {
                        ", of which this is the start"
                    }
                }
            }
            @if shows_value { pre #value { (print::plain(&shown)) } }
        }
    })
}

/// The most links in the heading of a znode. A deeper path is shown without its start.
const ANCESTORS_MAX: usize = 32;
/// The number of bytes of a value that the page shows.
const VALUE_BYTES_MAX: usize = 16 << 10;
