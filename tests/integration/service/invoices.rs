//! The manual's example of fencing, against a database of one invoice.

use std::sync::Mutex;

use quorate::{Service, service::Term};

type BoxError = Box<dyn std::error::Error>;

/// Stands for your database client. `query` returns the value of the changed row, if there is one.
trait Database {
    async fn query(&self, statement: &str, values: &[i64]) -> Result<Option<bool>, BoxError>;
}

async fn pay(service: &Service, database: &impl Database, invoice: i64) -> Result<(), BoxError> {
    let work = |term: Term| async move {
        let values = [invoice, i64::try_from(term.token().as_u64())?];
        let refused = "the invoice is missing, or has a greater token";
        // Writing the token fences off all earlier holders.
        let claim = "UPDATE invoices SET fence = $2 WHERE id = $1 AND fence <= $2 RETURNING paid";
        let is_paid = database.query(claim, &values).await?.ok_or(refused)?;
        if !is_paid {
            println!("charge the card, with invoice {invoice} as the idempotency key");
            let end = "UPDATE invoices SET paid = TRUE WHERE id = $1 AND fence = $2 RETURNING paid";
            database.query(end, &values).await?.ok_or(refused)?;
        }
        Ok(())
    };
    service.with_lock(format!("/locks/invoices/{invoice}"), work).await?
}

struct Invoice {
    fence: i64,
    is_paid: bool,
}

impl Database for Mutex<Invoice> {
    async fn query(&self, sql: &str, values: &[i64]) -> Result<Option<bool>, BoxError> {
        let mut invoice = self.lock().unwrap();
        let token = values[1];
        if sql.contains("SET fence") && invoice.fence <= token {
            invoice.fence = token;
        } else if sql.contains("SET paid") && invoice.fence == token {
            invoice.is_paid = true;
        } else {
            return Ok(None);
        }
        Ok(Some(invoice.is_paid))
    }
}

#[tokio::test]
async fn the_payment_succeeds_only_if_the_invoice_is_paid() {
    let member = quorate::Member::standalone().start().unwrap();
    for (fence, was_paid, is_paid) in [(0, false, true), (0, true, true), (i64::MAX, false, false)]
    {
        let database = Mutex::new(Invoice { fence, is_paid: was_paid });
        let result = pay(&member, &database, 7).await;
        assert_eq!(database.lock().unwrap().is_paid, is_paid);
        assert_eq!(result.is_ok(), is_paid, "{result:?}");
    }
}
