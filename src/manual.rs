//! The manual.
//!
//! # The path to production
//!
//! To embed a `Member` in your service, read these pages in order:
//!
//! 1. [`concepts`]: the cluster, sessions and fencing tokens.
//! 2. [`service`]: a complete service, and a checklist for production.
//! 3. [`deploying`]: the three ways to deploy. With an anchor, continue with [`anchors`].
//! 4. [`jobs`]: what happens to your work in a crash or a shutdown.
//! 5. [`securing`]: secrets and certificates. This page is built with the feature `tls`.
//! 6. [`storage`], if you deploy with founders: disks, sizing and restores.
//!
//! # Other pages
//!
//! - Build your service: [`recipes`], [`schedules`], [`fencing`], [`data_model`], [`clients`],
//!   [`testing`], [`building`].
//! - Operate: [`failures`], [`anchor_platforms`], [`observing`], [`configuration`], [`upgrading`].
//! - Repair: [`on_call`], [`problems`], [`split_brain`].
//! - Embed without `Member`: [`embedding`], [`own_store`].
//! - Serve ZooKeeper clients: [`sharing`].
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
            include_str!("manual/links.js"),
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

// This page has no doctests. It quotes the example of `quorate-anchors`, and tests/tidy compares
// the two.
#[cfg(not(doctest))]
#[doc = include_str!("../docs/service.md")]
#[doc = link_script!()]
pub mod service {}

#[doc = include_str!("../docs/jobs.md")]
#[doc = figure!("term.svg")]
#[doc = link_script!()]
pub mod jobs {}

#[doc = include_str!("../docs/fencing.md")]
#[doc = link_script!()]
pub mod fencing {}

// The program of this page needs both features, but the page is shown without them.
#[cfg(any(not(doctest), all(feature = "cron", feature = "sim")))]
#[doc = include_str!("../docs/schedules.md")]
#[doc = figure!("lost-tree.svg")]
#[doc = link_script!()]
pub mod schedules {}

#[doc = include_str!("../docs/on-call.md")]
#[doc = link_script!()]
pub mod on_call {}

#[doc = include_str!("../docs/recipes.md")]
#[doc = link_script!()]
pub mod recipes {}

#[doc = include_str!("../docs/data-model.md")]
#[doc = link_script!()]
pub mod data_model {}

#[doc = include_str!("../docs/clients.md")]
#[doc = link_script!()]
pub mod clients {}

#[doc = include_str!("../docs/embedding.md")]
#[doc = link_script!()]
pub mod embedding {}

// Its examples have typed values.
#[cfg(any(not(doctest), feature = "serde"))]
#[doc = include_str!("../docs/own-store.md")]
#[doc = link_script!()]
pub mod own_store {}

#[cfg(feature = "zookeeper")]
#[doc = include_str!("../docs/sharing.md")]
#[doc = link_script!()]
pub mod sharing {}

#[cfg(feature = "sim")]
#[doc = include_str!("../docs/testing.md")]
#[doc = link_script!()]
pub mod testing {}

#[doc = include_str!("../docs/configuration.md")]
#[doc = link_script!()]
pub mod configuration {}

#[doc = include_str!("../docs/deploying.md")]
#[doc = link_script!()]
pub mod deploying {}

#[doc = include_str!("../docs/failures.md")]
#[doc = figure!("tie-break.svg")]
#[doc = figure!("recovery.svg")]
#[doc = link_script!()]
pub mod failures {}

#[doc = include_str!("../docs/anchors.md")]
#[doc = link_script!()]
pub mod anchors {}

// The programs of this page are tested in the package `quorate-anchors`.
#[cfg(not(doctest))]
#[doc = include_str!("../docs/anchor-platforms.md")]
#[doc = link_script!()]
pub mod anchor_platforms {}

#[cfg(feature = "tls-no-provider")]
#[doc = include_str!("../docs/securing.md")]
#[doc = link_script!()]
pub mod securing {}

#[doc = include_str!("../docs/storage.md")]
#[doc = link_script!()]
pub mod storage {}

#[doc = include_str!("../docs/upgrading.md")]
#[doc = link_script!()]
pub mod upgrading {}

#[doc = include_str!("../docs/split-brain.md")]
#[doc = link_script!()]
pub mod split_brain {}

// The program of this page is tested in tests/programs/service.
#[cfg(not(doctest))]
#[doc = include_str!("../docs/observing.md")]
#[doc = link_script!()]
pub mod observing {}

#[doc = include_str!("../docs/problems.md")]
#[doc = link_script!()]
pub mod problems {}

#[doc = include_str!("../docs/building.md")]
#[doc = link_script!()]
pub mod building {}

#[doc = include_str!("../docs/performance.md")]
#[doc = link_script!()]
pub mod performance {}

#[doc = include_str!("../docs/comparison.md")]
#[doc = link_script!()]
pub mod comparison {}
