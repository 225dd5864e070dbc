//! Sends pages to the leader and commits them as one transaction. [protocol 5.5]

use crate::client::{Broken, Conn};
use crate::db::backup::Task;
use crate::db::session::failure::code;
use crate::error::{Error, Kind, Result};
use crate::pages::PAGE_SIZE;
use crate::wire::{Request, Response, When};

/// The COMMIT_PAGES flag that tells the leader that the pages replace the whole database instead of updating it.
const REPLACES: u64 = 1;

/// A transaction of uncommitted pages that the leader buffers for one connection. Dropping this value rolls it back.
pub(super) struct Staging {
    conn: Conn,
    /// Whether the answer to the last request is still unread. Reading it late lets the caller prepare the next pages while the
    /// leader stores the previous ones.
    awaits_answer: bool,
}

impl Staging {
    /// Starts a transaction that writes raw pages instead of running SQL. Takes ownership of the task's connection, which must
    /// hold the write lock.
    pub(super) fn begin(task: &mut Task<'_>) -> Result<Self> {
        Ok(Self {
            conn: task.take_connection()?,
            awaits_answer: false,
        })
    }

    /// Sends consecutive pages. Their numbers must be higher than all numbers sent before. The response is not awaited, so if the
    /// leader refuses the pages, the next `add` or `commit` returns the error.
    pub(super) fn add(&mut self, task: &Task<'_>, first: u32, pages: &[u8]) -> Result<()> {
        let numbers = (u64::from(first)..).take(pages.len() / PAGE_SIZE);
        let numbers = &numbers.flat_map(u64::to_le_bytes).collect::<Vec<u8>>();
        let queued = self.conn.queue(&Request::Stage { numbers, pages }, When::Always);
        queued.map_err(|broken| task.broken(broken))?;
        self.await_answer(task)?;
        self.awaits_answer = true;
        self.conn
            .flush("STAGE", task.deadline())
            .map_err(|broken| task.broken(broken))
    }

    fn await_answer(&mut self, task: &Task<'_>) -> Result<()> {
        if !std::mem::take(&mut self.awaits_answer) {
            return Ok(());
        }
        match self.conn.answer("STAGE", task.deadline()) {
            Ok(Response::Empty) => Ok(()),
            other => Err(task.failure("STAGE", other)),
        }
    }

    /// Commits the pages sent with `add`, which replace the whole database. Fails with `Kind::Unknown` if the commit may or may
    /// not have succeeded.
    pub(super) fn commit(mut self, task: &Task<'_>) -> Result<()> {
        self.await_answer(task)?;
        let answer = self.conn.call(
            &Request::CommitPages {
                flags: REPLACES,
                numbers: &[],
                pages: &[],
            },
            task.deadline(),
        );
        let is_undecided = match &answer {
            Ok(Response::Result { .. }) => return Ok(()),
            Ok(Response::Failure { code, .. }) => matches!(*code, code::LEADERSHIP_LOST | code::IO_ERROR),
            Ok(_) => true,
            Err(Broken { sent, .. }) => *sent,
        };
        let error = task.failure("COMMIT_PAGES", answer);
        Err(match is_undecided {
            true => Error::new(Kind::Unknown, format!("the commit was not confirmed ({error})")),
            false => error,
        })
    }
}
