//! What the lock protects: a row of a SQL database, which keeps the highest token that has written it.

use std::path::Path;

use quorlock_tokio::FencingToken;
use rusqlite::{Connection, Result, named_params};

/// Stores the token and reads the row, unless a later holder has stored its token.
const READ: &str = "UPDATE account SET fence = :token \
                    WHERE id = :id AND fence <= :token RETURNING balance";
/// Writes the row, unless a later holder has stored its token.
const FENCED: &str = "UPDATE account SET balance = :balance, fence = :token \
                      WHERE id = :id AND fence <= :token";
/// The same without the comparison.
const UNFENCED: &str = "UPDATE account SET balance = :balance, fence = :token WHERE id = :id";

/// The only account.
const ID: i64 = 1;

/// A connection to the database with the account.
pub(crate) struct Account {
    connection: Connection,
    update: &'static str,
}

impl Account {
    /// Creates the database with one account.
    ///
    /// # Errors
    /// The database's.
    pub(crate) fn create(path: &Path, balance: i64) -> Result<()> {
        let connection = Connection::open(path)?;
        connection.execute(
            "CREATE TABLE account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL, fence INTEGER NOT NULL)",
            (),
        )?;
        connection.execute("INSERT INTO account VALUES (?, ?, 0)", (ID, balance))?;
        Ok(())
    }

    /// Connects. `fenced`: writes compare their token.
    ///
    /// # Errors
    /// The database's.
    pub(crate) fn open(path: &Path, fenced: bool) -> Result<Self> {
        Ok(Self {
            connection: Connection::open(path)?,
            update: if fenced { FENCED } else { UNFENCED },
        })
    }

    /// Reads the balance in order to change it. From now on, the database refuses lower tokens.
    ///
    /// # Errors
    /// The database's. It finds no row if a later holder has stored its token.
    pub(crate) fn read(&self, token: FencingToken) -> Result<i64> {
        let values = named_params! { ":id": ID, ":token": number(token) };
        self.connection.query_row(READ, values, |row| row.get(0))
    }

    /// Reads the balance without a lock.
    ///
    /// # Errors
    /// The database's.
    pub(crate) fn balance(&self) -> Result<i64> {
        let select = "SELECT balance FROM account WHERE id = ?";
        self.connection.query_row(select, [ID], |row| row.get(0))
    }

    /// Writes the balance with this token. Returns how many rows were changed; 0: the lease is over.
    ///
    /// # Errors
    /// The database's.
    pub(crate) fn write(&self, balance: i64, token: FencingToken) -> Result<usize> {
        let values = named_params! { ":id": ID, ":balance": balance, ":token": number(token) };
        self.connection.execute(self.update, values)
    }
}

/// Tokens are below 2^53, so each one fits.
fn number(token: FencingToken) -> i64 {
    token.get().cast_signed()
}

#[cfg(test)]
mod tests {
    use super::{FENCED, READ};

    #[test]
    fn the_page_on_fencing_shows_these_statements() {
        let page = include_str!("../../../core/docs/fencing.md");
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words(page).contains(&words(FENCED)));
        assert!(words(page).contains(&words(READ)));
    }
}
