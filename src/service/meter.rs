//! The metrics of recipes (docs/observing.md, "Recipes"). Without the feature `metrics`, they do
//! nothing.
//!
//! A *series* is one metric with one set of label values. All samples go to the recorder that the
//! application has installed for the `metrics` crate.

#![cfg_attr(not(feature = "metrics"), allow(dead_code, unused_variables, clippy::unused_self))]

#[cfg(feature = "metrics")]
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[cfg(feature = "metrics")]
use metrics::{Key, Label, Level, Metadata, Recorder, Unit};
#[cfg(feature = "metrics")]
use parking_lot::Mutex;

use crate::base::path::Path;
#[cfg(feature = "metrics")]
use crate::sys::task::guarded;

/// The series of one recipe at one path.
#[derive(Clone, Debug)]
pub(super) struct Meter {
    /// The labels `recipe` and `path`.
    #[cfg(feature = "metrics")]
    labels: [Label; 2],
}

/// The name and description of a metric.
#[derive(Debug)]
pub(super) struct Metric {
    name: &'static str,
    help: &'static str,
}

/// A guard that has added 1 to a gauge, and subtracts it when it is dropped.
#[derive(Debug)]
#[must_use = "dropping it decrements the gauge"]
pub(super) struct Counted {
    /// `None` if the recorder has panicked.
    #[cfg(feature = "metrics")]
    gauge: Option<metrics::Gauge>,
}

impl Meter {
    pub(super) fn new(recipe: &'static str, path: &Path) -> Self {
        Self {
            #[cfg(feature = "metrics")]
            labels: [Label::new("recipe", recipe), path_label(recipe, path)],
        }
    }

    /// Adds 1 to a gauge until the result is dropped.
    pub(super) fn count(&self, metric: &Metric) -> Counted {
        #[cfg(feature = "metrics")]
        let mut counted = None;
        #[cfg(feature = "metrics")]
        with_recorder(|recorder| {
            recorder.describe_gauge(metric.name.into(), Some(Unit::Count), metric.help.into());
            let gauge = recorder.register_gauge(&self.key(metric), &METADATA);
            gauge.increment(1.0);
            counted = Some(gauge);
        });
        Counted {
            #[cfg(feature = "metrics")]
            gauge: counted,
        }
    }

    /// Adds 1 to a counter.
    pub(super) fn increment(&self, metric: &Metric) {
        self.add(metric, None, 1);
    }

    /// Adds `count` to a counter, which may have one additional label.
    ///
    /// Add 0 to create a series before its first event. An alert would miss an increase that is
    /// also the first sample.
    pub(super) fn add(
        &self,
        metric: &Metric,
        label: Option<(&'static str, &'static str)>,
        count: u64,
    ) {
        #[cfg(feature = "metrics")]
        with_recorder(|recorder| {
            recorder.describe_counter(metric.name.into(), Some(Unit::Count), metric.help.into());
            let label = label.map(|(name, value)| Label::new(name, value));
            let key = self.key(metric).with_extra_labels(Vec::from_iter(label));
            recorder.register_counter(&key, &METADATA).increment(count);
        });
    }

    /// Adds a sample to a histogram.
    pub(super) fn record(&self, metric: &Metric, duration: Duration) {
        #[cfg(feature = "metrics")]
        with_recorder(|recorder| {
            let unit = Some(Unit::Seconds);
            recorder.describe_histogram(metric.name.into(), unit, metric.help.into());
            recorder.register_histogram(&self.key(metric), &METADATA).record(duration);
        });
    }

    #[cfg(feature = "metrics")]
    fn key(&self, metric: &Metric) -> Key {
        Key::from_parts(metric.name, self.labels.to_vec())
    }
}

impl Metric {
    pub(super) const fn new(name: &'static str, help: &'static str) -> Self {
        Self { name, help }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        #[cfg(feature = "metrics")]
        if let Some(gauge) = self.gauge.take() {
            guarded(move || gauge.decrement(1.0));
        }
    }
}

/// Calls `record` with the application's recorder. A panic of that only loses the sample.
#[cfg(feature = "metrics")]
fn with_recorder(record: impl FnOnce(&dyn Recorder)) {
    guarded(|| metrics::with_recorder(record));
}

/// Returns the label of `path`. An application may have a lock for each of its samples, and the
/// `metrics` crate cannot delete a series, so only the first [`PATHS_MAX`] paths of each recipe get
/// one of their own. All later ones share the value `other`.
#[cfg(feature = "metrics")]
fn path_label(recipe: &'static str, path: &Path) -> Label {
    static LABELLED: Mutex<BTreeMap<&str, BTreeSet<Path>>> = Mutex::new(BTreeMap::new());
    let mut labelled = LABELLED.lock();
    let paths = labelled.entry(recipe).or_default();
    if paths.len() < PATHS_MAX {
        paths.insert(path.clone());
    }
    if paths.contains(path) {
        Label::new("path", path.as_str().to_owned())
    } else {
        Label::new("path", "other")
    }
}

/// The most values of the label `path` for one kind of recipe.
const PATHS_MAX: usize = 64;

/// The target and level that the `metrics` crate requires with each registration.
#[cfg(feature = "metrics")]
static METADATA: Metadata<'static> = Metadata::new("quorate", Level::INFO, Some(module_path!()));
