//! Four-letter words: monitoring commands that need no session.

use std::collections::BTreeSet;

/// Defines [`Word`], and the letters of each variant.
macro_rules! words {
    ($($(#[$doc:meta])* $one:ident = $letters:literal,)*) => {
        /// A four-letter word: a monitoring command that is sent instead of the handshake.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
        #[non_exhaustive]
        #[doc(alias = "4lw")]
        pub enum Word {
            $($(#[$doc])* $one,)*
        }

        impl Word {
            /// All four-letter words.
            pub const ALL: &'static [Self] = &[$(Self::$one,)*];

            /// Returns the command as it is sent, such as `"ruok"`.
            pub const fn letters(self) -> &'static str {
                match self {
                    $(Self::$one => $letters,)*
                }
            }
        }
    };
}

words! {
    /// Reports the server's configuration.
    Conf = "conf",
    /// Lists the connections.
    Cons = "cons",
    /// Resets the statistics of all connections.
    Crst = "crst",
    /// Reports the sizes of the log, including spare segments, and of the snapshots.
    Dirs = "dirs",
    /// Lists at most 16,384 sessions and leases, with their ephemeral znodes.
    Dump = "dump",
    /// Reports the environment of the server process.
    Envi = "envi",
    /// Reports the trace mask, which is always 0.
    Gtmk = "gtmk",
    /// Reports the digest of the replicated state.
    Hash = "hash",
    /// Reports whether the server accepts writes.
    Isro = "isro",
    /// Reports metrics, with one name and value per line.
    Mntr = "mntr",
    /// Checks that the server is running.
    Ruok = "ruok",
    /// Reports a summary of the server's state.
    Srvr = "srvr",
    /// Resets the server's statistics.
    Srst = "srst",
    /// Like [`Word::Srvr`], but also lists the connections.
    Stat = "stat",
    /// Lists the watches by session.
    Wchc = "wchc",
    /// Lists the watches by path.
    Wchp = "wchp",
    /// Reports the number of watches.
    Wchs = "wchs",
}

impl Word {
    /// Parses a four-letter word. Returns `None` if it is unknown.
    ///
    /// ```
    /// use quorate::zookeeper::Word;
    /// assert_eq!(Word::from_letters("mntr"), Some(Word::Mntr));
    /// assert_eq!(Word::from_letters("nope"), None);
    /// ```
    pub fn from_letters(letters: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|word| word.letters() == letters)
    }

    /// Parses a list in the format of `4lw.commands.whitelist`: comma-separated words, or `*` for
    /// all. Returns `None` if a word is unknown.
    ///
    /// ```
    /// use quorate::zookeeper::Word;
    /// let words = Word::list("srvr, ruok").expect("known");
    /// assert!(words.contains(&Word::Ruok) && words.len() == 2);
    /// ```
    pub fn list(names: &str) -> Option<BTreeSet<Self>> {
        let names = names.split(',').map(str::trim).filter(|name| !name.is_empty());
        let mut words = BTreeSet::new();
        for name in names {
            match name {
                "*" => words.extend(Self::ALL),
                name => drop(words.insert(Self::from_letters(name)?)),
            }
        }
        Some(words)
    }

    pub(super) fn shows_paths(self) -> bool {
        matches!(self, Self::Dump | Self::Wchc | Self::Wchp)
    }

    /// Returns whether the listener can answer without the member's status, even with no leader.
    pub(super) fn is_local(self) -> bool {
        matches!(self, Self::Ruok | Self::Envi | Self::Gtmk)
    }
}
