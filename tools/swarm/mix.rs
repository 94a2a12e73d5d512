//! The faults that the options select.

use std::time::Duration;

use quorate::sim::{FaultKind, Faults};

use crate::options::Options;

/// A mix of faults.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Mix {
    /// Each seed draws its own kinds.
    Random,
    /// No faults.
    Calm,
    /// These kinds, each with its mean interval.
    Fixed(Vec<(FaultKind, Duration)>),
}

impl Mix {
    /// Reads `--fault`, `--dense` and `--calm`. The first of these that is given applies.
    ///
    /// # Errors
    ///
    /// Fails if `--dense` is neither 1 nor 2.
    pub(super) fn from_options(options: &Options) -> Result<Self, String> {
        if let Some(kind) = options.fault {
            return Ok(Self::Fixed(vec![(kind, SINGLE_FAULT_INTERVAL)]));
        }
        let ms = Duration::from_millis;
        match options.get("--dense") {
            Some(1) => Ok(Self::Fixed(vec![(FaultKind::Pause, ms(700))])),
            Some(2) => Ok(Self::Fixed(vec![
                (FaultKind::SlowDisk, ms(1_000)),
                (FaultKind::Isolation, ms(1_500)),
            ])),
            Some(mix) => Err(format!("--dense {mix} is not a mix of faults; use 1 or 2")),
            None if options.or("--calm", 0) != 0 => Ok(Self::Calm),
            None => Ok(Self::Random),
        }
    }

    pub(super) fn faults(&self) -> Faults {
        match self {
            Self::Random => Faults::swarm(),
            Self::Calm => Faults::none(),
            Self::Fixed(kinds) => {
                kinds.iter().fold(Faults::none(), |faults, &(kind, mean)| faults.every(kind, mean))
            }
        }
    }

    /// Returns the kinds that the runs must inject.
    pub(super) fn kinds(&self) -> Vec<FaultKind> {
        match self {
            Self::Random => {
                FaultKind::ALL.into_iter().filter(|kind| kind.is_survivable()).collect()
            }
            Self::Calm => Vec::new(),
            Self::Fixed(kinds) => kinds.iter().map(|(kind, _)| *kind).collect(),
        }
    }
}

/// The mean interval between the faults of `--fault`.
const SINGLE_FAULT_INTERVAL: Duration = Duration::from_secs(6);
