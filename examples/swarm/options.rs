//! Command-line parsing.

use std::collections::BTreeMap;

/// Numeric options by name.
pub(super) struct Options(BTreeMap<String, u64>);

impl Options {
    /// # Errors
    ///
    /// Fails if an option is unknown or has no numeric value. The message lists the known options.
    pub(super) fn parse(words: &[String], known: &[&str]) -> Result<Self, String> {
        let usage = || format!("options, each with a number: {}", known.join(", "));
        let mut options = BTreeMap::new();
        for pair in words.chunks(2) {
            let name = &pair[0];
            if !known.contains(&&**name) {
                return Err(format!("unknown option {name}; {}", usage()));
            }
            let number = pair.get(1).and_then(|text| text.replace('_', "").parse().ok());
            let number = number.ok_or_else(|| format!("{name} requires a number; {}", usage()))?;
            options.insert(name.clone(), number);
        }
        Ok(Self(options))
    }

    pub(super) fn get(&self, name: &str) -> Option<u64> {
        self.0.get(name).copied()
    }

    pub(super) fn or(&self, name: &str, default: u64) -> u64 {
        self.get(name).unwrap_or(default)
    }
}
