//! A znode, and its children by size and by name.

use std::iter::successors;

use maud::{Markup, html};
use quorate::{
    Consistency, Error, Path,
    tree::{Acl, Child, Grant, List, Principal},
};

use super::{PAGE_ROWS, head};
use crate::{
    format, print,
    ui::{
        page::{Query, View},
        state::State,
    },
};

pub(in crate::ui) fn render(state: &State, query: &Query) -> Markup {
    // A typed or pasted path may have spaces before it, or a slash after it.
    let typed = query.path.trim_start().trim_end_matches('/');
    let path = Path::new(if typed.is_empty() { "/" } else { typed });
    let content = path.map_err(Error::from).map(|path| {
        let content = znode(state, &path, query).unwrap_or_else(failure);
        html! { (breadcrumbs(&path)) (content) }
    });
    html! {
        form.find action="tree" {
            input type="text" name="path" value=(query.path) placeholder="/path/of/a/znode"
                aria-label="Path";
            button { "Go to path" }
        }
        (content.unwrap_or_else(failure))
    }
}

fn failure(error: Error) -> Markup {
    html! { p.banner { (print::line(&error.to_string())) } }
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
                a href=(link(ancestor)) { (print::line(ancestor.name())) "/" }
            }
        }
    }
}

fn znode(state: &State, path: &Path, query: &Query) -> Result<Markup, Error> {
    let shows_value = query.shows_value;
    let (data, stat) = state.client.get(path, Consistency::Linearizable).wait()?;
    let acl = state.client.get_acl(path, Consistency::Local).wait();
    // The rest of the page is still useful if the ACL cannot be read.
    let acl = acl.map_or_else(|error| error.to_string(), |(acl, _)| describe(&acl));
    let is_searching = query.after.is_some() || !query.needle().is_empty();
    let by_name = if is_searching || stat.children > PAGE_ROWS as u64 {
        children_by_name(state, path, query, stat.children)?
    } else {
        html! {}
    };
    // A search leaves out the sizes, which cost a scan of the whole subtree.
    let by_size = if is_searching {
        html! {}
    } else {
        children_by_size(state, path)?
    };
    let facts = [
        ("Kind", print::kind(&stat).to_owned()),
        ("Owner", stat.owner.map_or("none".to_owned(), |owner| owner.to_string())),
        ("Version", stat.version.to_string()),
        ("Created", format::time(stat.ctime_ms)),
        ("Modified", format::time(stat.mtime_ms)),
        ("ACL", print::line(&acl)),
    ];
    Ok(html! {
        (by_size)
        (by_name)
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
            @if shows_value { (value(&data)) }
        }
    })
}

/// Renders the size of the subtree, and its largest children.
fn children_by_size(state: &State, path: &Path) -> Result<Markup, Error> {
    // This scans the subtree, or reuses a recent scan.
    let sample = state.usage(path)?;
    let usage = &sample.value;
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
                        @let name = print::line(child.path.name());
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
    })
}

/// Renders one page of the children whose names contain the filter, of `count` in all.
fn children_by_name(
    state: &State,
    path: &Path,
    query: &Query,
    count: u64,
) -> Result<Markup, Error> {
    let needle = query.needle();
    let mut list = List::of(path.clone()).with_stat();
    list.after.clone_from(&query.after);
    let mut scan = state.client.scan(list, Consistency::Linearizable).wait()?;
    let is_selected = |child: &Child| child.name.to_lowercase().contains(&needle);
    let selected = scan.blocking().filter(|child| child.as_ref().map_or(true, is_selected));
    // One more than a page shows whether there is a next one.
    let mut children = selected.take(PAGE_ROWS + 1).collect::<Result<Vec<_>, _>>()?;
    let has_more = children.len() > PAGE_ROWS;
    children.truncate(PAGE_ROWS);
    let page_after = |name: &str| {
        View::Tree.link(&[("path", path.as_str()), ("q", &query.filter), ("after", name)])
    };
    Ok(html! {
        section #names {
            h2 { "Children by name" small { (count) } }
            form.find action="tree" role="search" {
                input type="hidden" name="path" value=(path.as_str());
                input type="search" name="q" value=(query.filter) placeholder="A part of the name"
                    aria-label="Filter";
                button { "Filter" }
            }
            @if children.is_empty() { p.quiet { "No further child matches the filter." } } @else {
                .scroll { table {
                    (head(&["Name", "Value", "Children", "Kind"]))
                    tbody { @for child in &children { tr {
                        @let target = child.path(path).map(|path| link(&path)).ok();
                        td { a.path href=[target] { (print::line(&child.name)) } }
                        @if let Some(stat) = &child.stat {
                            td { (format::bytes(stat.data_length)) }
                            td { (stat.children) }
                            td { (print::kind(stat)) }
                        } @else { td colspan="3" { "hidden by its ACL" } }
                    } } }
                } }
            }
            p.pages {
                @if query.after.as_ref().is_some_and(|name| !name.is_empty()) {
                    a href=(page_after("")) { "First" }
                }
                @if let (Some(last), true) = (children.last(), has_more) {
                    a href=(page_after(&last.name)) { "Next" }
                }
            }
        }
    })
}

/// Renders the start of a value as text, or in hexadecimal if text would not tell it from others.
fn value(data: &[u8]) -> Markup {
    let is_binary = |character: char| character.is_control() && !"\n\r\t".contains(character);
    let start = &data[..data.len().min(VALUE_BYTES_MAX)];
    if std::str::from_utf8(data).is_ok_and(|text| !text.contains(is_binary)) {
        return html! { pre #value { (print::plain(&String::from_utf8_lossy(start))) } };
    }
    let row = |(row, bytes): (usize, &[u8])| {
        let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{:04x}  {}\n", row * HEX_ROW_BYTES, digits.join(" "))
    };
    html! {
        p.quiet { "The value is binary, and is shown in hexadecimal." }
        pre #value { (start.chunks(HEX_ROW_BYTES).enumerate().map(row).collect::<String>()) }
    }
}

const HEX_ROW_BYTES: usize = 16;
/// The most links in the heading of a znode. A deeper path is shown without its start.
const ANCESTORS_MAX: usize = 32;
/// The number of bytes of a value that the page shows.
const VALUE_BYTES_MAX: usize = 16 << 10;
