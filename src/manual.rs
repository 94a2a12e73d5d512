//! The manual.
//!
//! - Start with [`concepts`].
//! - Program: [`data_model`] has the tree, watches and transactions, and [`jobs`] has leases, locks
//!   and elections. Continue with [`schedules`], [`embedding`] for your own loop, and [`building`]
//!   for tests and builds.
//! - Run a cluster: [`deploying`], [`securing`], [`operating`], [`observing`].
//! - Run one without disks: [`anchors`], [`service`].
//! - Evaluate: [`performance`], [`comparison`].
//!
//! These pages are the files in the package's `docs` directory. The `quorate` command has its
//! manual in the package `quorate-cli`.
// The pages are written for a Markdown viewer as well, so they link to files and contain HTML.
#![allow(rustdoc::broken_intra_doc_links, rustdoc::invalid_html_tags, rustdoc::bare_urls)]

/// Expands to the script that makes a page's links to files work in rustdoc.
///
/// It is part of each page because a package cannot pass `--html-in-header` to `cargo doc`.
macro_rules! link_script {
    () => {
        concat!(
            "\n<script data-package=\"",
            env!("CARGO_MANIFEST_DIR"),
            "\" data-version=\"",
            env!("CARGO_PKG_VERSION"),
            "\">\n",
            include_str!("manual.js"),
            "</script>"
        )
    };
}

/// Expands to the source of a figure in `docs/figures`, which must precede `link_script!`.
///
/// That script puts the figure in place of its image, because docs.rs serves no image files.
macro_rules! figure {
    ($file:literal) => {
        concat!(
            "\n<script type=\"text/plain\" data-figure=\"figures/",
            $file,
            "\">\n",
            include_str!(concat!("../docs/figures/", $file)),
            "</script>"
        )
    };
}

/// The README, so that its examples are tested.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
pub mod readme {}

#[doc = include_str!("../docs/concepts.md")]
#[doc = figure!("write.svg")]
#[doc = link_script!()]
pub mod concepts {}

// Its transaction has typed values.
#[cfg(any(not(doctest), feature = "serde"))]
#[doc = include_str!("../docs/data-model.md")]
#[doc = link_script!()]
pub mod data_model {}

#[doc = include_str!("../docs/jobs.md")]
#[doc = figure!("term.svg")]
#[doc = link_script!()]
pub mod jobs {}

// The program of this page needs both features, but the page is shown without them.
#[cfg(any(not(doctest), all(feature = "cron", feature = "sim")))]
#[doc = include_str!("../docs/schedules.md")]
#[doc = figure!("lost-tree.svg")]
#[doc = link_script!()]
pub mod schedules {}

#[doc = include_str!("../docs/embedding.md")]
#[doc = link_script!()]
pub mod embedding {}

#[doc = include_str!("../docs/building.md")]
#[doc = link_script!()]
pub mod building {}

#[doc = include_str!("../docs/deploying.md")]
#[doc = link_script!()]
pub mod deploying {}

// One of its examples has certificates.
#[cfg(any(not(doctest), feature = "tls-no-provider"))]
#[doc = include_str!("../docs/securing.md")]
#[doc = link_script!()]
pub mod securing {}

#[doc = include_str!("../docs/operating.md")]
#[doc = link_script!()]
pub mod operating {}

// The program of this page is tested in tests/programs/service.
#[cfg(not(doctest))]
#[doc = include_str!("../docs/observing.md")]
#[doc = link_script!()]
pub mod observing {}

// The programs of this page are tested in the package `quorate-anchors`.
#[cfg(not(doctest))]
#[doc = include_str!("../docs/anchors.md")]
#[doc = figure!("tie-break.svg")]
#[doc = figure!("recovery.svg")]
#[doc = link_script!()]
pub mod anchors {}

// This page has no doctests. It quotes the example of `quorate-anchors`, and tests/tidy compares
// the two.
#[cfg(not(doctest))]
#[doc = include_str!("../docs/service.md")]
#[doc = link_script!()]
pub mod service {}

#[doc = include_str!("../docs/performance.md")]
#[doc = link_script!()]
pub mod performance {}

#[doc = include_str!("../docs/comparison.md")]
#[doc = link_script!()]
pub mod comparison {}
