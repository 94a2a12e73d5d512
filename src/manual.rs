//! The manual. Start with [`concepts`], and then [`service`].
//!
//! These pages are the files in the package's `docs` directory. The `quorate` command has its
//! manual in the package `quorate-cli`.
// The pages are written for a Markdown viewer as well.
#![allow(rustdoc::broken_intra_doc_links, rustdoc::invalid_html_tags, rustdoc::bare_urls)]

/// The README, so that its examples are tested.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
pub mod readme {}

#[doc = include_str!("../docs/concepts.md")]
pub mod concepts {}

// The programs of this page and of `observing` are tested in examples/service.
#[cfg(not(doctest))]
#[doc = include_str!("../docs/service.md")]
pub mod service {}

#[doc = include_str!("../docs/jobs.md")]
pub mod jobs {}

#[doc = include_str!("../docs/on-call.md")]
pub mod on_call {}

#[doc = include_str!("../docs/recipes.md")]
pub mod recipes {}

#[doc = include_str!("../docs/data-model.md")]
pub mod data_model {}

#[doc = include_str!("../docs/clients.md")]
pub mod clients {}

#[doc = include_str!("../docs/embedding.md")]
pub mod embedding {}

#[doc = include_str!("../docs/members.md")]
pub mod members {}

#[cfg(feature = "zookeeper")]
#[doc = include_str!("../docs/sharing.md")]
pub mod sharing {}

#[cfg(feature = "sim")]
#[doc = include_str!("../docs/testing.md")]
pub mod testing {}

#[doc = include_str!("../docs/configuration.md")]
pub mod configuration {}

#[doc = include_str!("../docs/deploying.md")]
pub mod deploying {}

#[cfg(feature = "tls-no-provider")]
#[doc = include_str!("../docs/securing.md")]
pub mod securing {}

#[doc = include_str!("../docs/storage.md")]
pub mod storage {}

#[doc = include_str!("../docs/upgrading.md")]
pub mod upgrading {}

#[doc = include_str!("../docs/split-brain.md")]
pub mod split_brain {}

#[cfg(not(doctest))]
#[doc = include_str!("../docs/observing.md")]
pub mod observing {}

#[doc = include_str!("../docs/problems.md")]
pub mod problems {}

#[doc = include_str!("../docs/building.md")]
pub mod building {}

#[doc = include_str!("../docs/performance.md")]
pub mod performance {}

#[doc = include_str!("../docs/comparison.md")]
pub mod comparison {}

// These pages have moved to the package `quorate-cli`, and their paths remain.
#[doc(hidden)]
pub mod command_line {}
#[doc(hidden)]
pub mod serving {}
#[doc(hidden)]
pub mod zookeeper {}
