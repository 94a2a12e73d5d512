//! Transactions, and the other calls of a control plane.
//!
//! Each kind of transaction keeps an invariant that only serializability preserves. Every run
//! checks it on what it reads, also one that will not commit, and so checks that it sees one state.
//!
//! - Transfers: The balances add up to 0, and no two commits follow the same version of an account.
//! - Records: The index has exactly their values. That needs the check of an absent znode.
//! - Seats: A znode has at most one child. That needs the check of a list, and excludes write skew.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;

use super::calls::Call;
use crate::{
    client::Error,
    service::{Term, Transaction},
};

pub(super) const ACCOUNTS: usize = 4;

impl Call {
    pub(super) async fn transact(&self) -> Result<(), Error> {
        match self.below(4) {
            0 => self.transfer().await,
            1 => self.audit().await,
            2 => self.toggle_record().await,
            _ => self.toggle_seat().await,
        }
    }

    async fn transfer(&self) -> Result<(), Error> {
        let from = self.below(ACCOUNTS as u64) as usize;
        let to = (from + 1 + self.below(ACCOUNTS as u64 - 1) as usize) % ACCOUNTS;
        let amount = self.below(100) as i64;
        let transfer = async |tx: Transaction| {
            let mut versions = Vec::new();
            for (account, change) in [(from, -amount), (to, amount)] {
                let (balance, version) = self.account(&tx, account).await?;
                tx.put(account_path(account), format!("{} {}", balance + change, version + 1))?;
                versions.push((account, version + 1));
            }
            Ok::<_, Error>(versions)
        };
        for (account, version) in self.service.transact(transfer).await? {
            let mut model = self.model.lock();
            model.take_once(format!("the version {version} of account {account}"));
            model.transfers[account] = model.transfers[account].max(version);
        }
        Ok(())
    }

    /// Reads all accounts, which must reflect the transfers that were acknowledged before.
    async fn audit(&self) -> Result<(), Error> {
        let acknowledged = self.model.lock().transfers;
        let audit = async |tx: Transaction| {
            let mut total = 0;
            for (account, floor) in acknowledged.into_iter().enumerate() {
                let (balance, version) = self.account(&tx, account).await?;
                self.require(version >= floor, || format!("account {account} lacks a transfer"));
                total += balance;
            }
            self.require(total == 0, || format!("the balances add up to {total}"));
            Ok(())
        };
        self.service.transact(audit).await
    }

    /// Returns the balance of an account, and the number of its transfers.
    async fn account(&self, tx: &Transaction, account: usize) -> Result<(i64, i64), Error> {
        let text = tx.get(account_path(account)).await?.as_ref().map(text);
        self.pause().await;
        let number = |text: &str| text.parse().expect("an account has two numbers");
        let fields = text.as_deref().and_then(|text| text.split_once(' '));
        Ok(fields.map_or((0, 0), |(balance, version)| (number(balance), number(version))))
    }

    /// Creates or deletes a record, with its entry in the index of the values.
    async fn toggle_record(&self) -> Result<(), Error> {
        let (name, value) = (self.below(2), self.below(u64::MAX));
        let path = format!("/recipes/records/{name}");
        let toggle = async |tx: Transaction| {
            let old = tx.get(&path).await?;
            self.pause().await;
            if let Some(old) = old {
                tx.delete(format!("/recipes/index/{}", text(&old)))?;
                tx.delete(&path)
            } else {
                tx.put(format!("/recipes/index/{value}"), "")?;
                tx.put(&path, value.to_string())
            }
        };
        self.service.transact(toggle).await?;

        // This is a transaction of its own, because its lists would also guard the absent record.
        let check = async |tx: Transaction| {
            let values: BTreeSet<_> =
                tx.list("/recipes/records").await?.values().map(text).collect();
            self.pause().await;
            let index: BTreeSet<_> = tx.list("/recipes/index").await?.into_keys().collect();
            self.require(values == index, || format!("{values:?} have the index {index:?}"));
            Ok(())
        };
        self.service.transact(check).await
    }

    /// Takes the only seat under a new name, or frees it.
    async fn toggle_seat(&self) -> Result<(), Error> {
        let name = self.below(u64::MAX);
        let toggle = async |tx: Transaction| {
            let seats = tx.list("/recipes/seats").await?;
            self.require(seats.len() <= 1, || format!("one seat was given to {seats:?}"));
            self.pause().await;
            match seats.keys().next() {
                Some(taken) => tx.delete(format!("/recipes/seats/{taken}")),
                None => tx.put(format!("/recipes/seats/{name}"), ""),
            }
        };
        self.service.transact(toggle).await
    }

    /// Takes a lock, checks that a follower has the last holder's token, and writes its own.
    pub(super) async fn hand_over(&self) -> Result<(), Error> {
        let path = "/recipes/handover/token";
        let followed = self.service.follow(path).await?;
        let job = async |term: Term| {
            let (token, written) = (term.token().as_u64(), self.model.lock().handed_over);
            let has_error = followed.error().is_some();
            let seen = followed.latest().map_or(0, |data| text(&data).parse().expect("a token"));
            // A job that starts late may have a successor already.
            if !has_error && seen < written && written < token {
                let why = format!("the holder {token} sees {seen} in place of {written}");
                self.model.lock().fail("recipe handover", why);
            }
            let write = term.transact(async |tx| tx.put(path, token.to_string())).await;
            if write.is_ok() {
                let mut model = self.model.lock();
                model.handed_over = model.handed_over.max(token);
            }
        };
        self.service.lock("/recipes/handover/lock").run(job).await
    }

    /// Registers under a name that all want, and checks that the znode stays its own.
    pub(super) async fn claim_name(&self) -> Result<(), Error> {
        let (path, data) = ("/recipes/names/only", self.below(u64::MAX).to_string());
        let registration = match self.service.register_as(path, data.clone()).await {
            Err(Error::NameTaken { .. }) => return Ok(()),
            result => result?,
        };
        self.work().await;
        let check = async |tx: Transaction| {
            tx.require(&registration).await?;
            let seen = tx.get(path).await?.as_ref().map(text);
            if seen.as_ref() != Some(&data) {
                self.model.lock().fail("recipe names", format!("{data} has the znode of {seen:?}"));
            }
            Ok::<_, Error>(())
        };
        match self.service.transact(check).await {
            // The session was lost or closed.
            Err(Error::NameTaken { .. }) => Ok(()),
            Err(error) if error.op().is_some() => Ok(()),
            result => result,
        }
    }

    /// Lets other transactions commit between two steps of this one.
    async fn pause(&self) {
        // This fails only if the process is about to end.
        let _ = self.service.sleep(self.up_to(Duration::from_millis(20))).await;
    }

    fn require(&self, holds: bool, why: impl FnOnce() -> String) {
        let mut model = self.model.lock();
        model.checked += 1;
        if !holds {
            model.fail("recipe transactions", why());
        }
    }
}

fn account_path(account: usize) -> String {
    format!("/recipes/accounts/{account}")
}

fn text(data: &Bytes) -> String {
    String::from_utf8_lossy(data).into_owned()
}
