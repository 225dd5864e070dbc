//! A thread pool for queue requests. Each task belongs to a lane: the tasks of one lane run in order, and different lanes run in
//! parallel up to a limit. Threads start on demand and exit when idle.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::error::Error;
use crate::limits;
use crate::memory;
use crate::sys;

pub(super) trait Task: Send + 'static {
    /// Returns the id of the task's lane, a sequence of tasks that run one after the other.
    fn lane(&self) -> u64;
    /// Returns true if other tasks may be blocked until this one has run. Urgent tasks run first and have a higher thread limit.
    fn is_urgent(&self) -> bool;
    /// Runs the task. It must not panic.
    fn run(self);
}

pub(super) struct Pool<T> {
    inner: Mutex<Inner<T>>,
    /// The condition variable on which idle threads wait. It is notified once for each task that becomes runnable.
    work: Condvar,
    idle: Duration,
}

struct Inner<T> {
    lanes: HashMap<u64, Lane<T>>,
    /// The ids of the lanes (per-session task sequences) whose next task is urgent and ready to run. `next` skips the id of a
    /// lane that has since been removed or is already running.
    urgent: VecDeque<u64>,
    /// The ids of the lanes (per-session task sequences) whose next task has normal priority and is ready to run. `next` skips
    /// the id of a lane that has since been removed or is already running.
    ready: VecDeque<u64>,
    threads: usize,
    ordinary_running: usize,
    urgent_running: usize,
}

struct Lane<T> {
    tasks: VecDeque<T>,
    running: bool,
}

impl<T: Task> Pool<T> {
    /// Creates a thread pool whose threads exit after being idle for the duration `idle`.
    pub(super) fn new(idle: Duration) -> Arc<Self> {
        Arc::new(Self {
            inner: Mutex::new(Inner {
                lanes: HashMap::new(),
                urgent: VecDeque::new(),
                ready: VecDeque::new(),
                threads: 0,
                ordinary_running: 0,
                urgent_running: 0,
            }),
            work: Condvar::new(),
            idle,
        })
    }

    /// Queues a task at the end of its lane (a sequence of tasks that run in order). If memory or threads run out, returns the
    /// error and the task.
    pub(super) fn push(self: &Arc<Self>, task: T) -> Result<(), (Error, T)> {
        let mut inner = self.inner.lock();
        let key = task.lane();
        let lane = inner.lanes.entry(key).or_insert_with(|| Lane {
            tasks: VecDeque::new(),
            running: false,
        });
        if lane.tasks.try_reserve(1).is_err() {
            let size = size_of::<T>() * lane.tasks.len() * 2;
            return Err((memory::none_for(size, "requests that wait"), task));
        }
        lane.tasks.push_back(task);
        if lane.running || lane.tasks.len() > 1 {
            return Ok(());
        }
        inner.is_ready(key);
        let Err(error) = self.call_thread(&mut inner) else {
            return Ok(());
        };
        if inner.threads > 0 {
            return Ok(());
        }
        // Behind others of its lane it would have returned above, so it is the only one.
        let lane = inner.lanes.remove(&key);
        match lane.and_then(|mut lane| lane.tasks.pop_back()) {
            Some(task) => Err((
                Error::internal(format!("no thread to run the request on: {error}")),
                task,
            )),
            None => Ok(()),
        }
    }

    /// Wakes an idle thread for a runnable task, or starts a new one.
    fn call_thread(self: &Arc<Self>, inner: &mut Inner<T>) -> std::io::Result<()> {
        if !inner.wants_thread() {
            self.work.notify_one();
            return Ok(());
        }
        let pool = Arc::clone(self);
        sys::spawn("dqlite-queue", move || pool.serve())?;
        inner.threads += 1;
        Ok(())
    }

    /// Removes and returns the waiting tasks for which `meant` is true. Tasks of one lane (a sequence of tasks that run one
    /// at a time) keep their order. A matching task stays queued if there is no memory to add it to the result.
    pub(super) fn remove(&self, meant: impl Fn(&T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        self.inner.lock().lanes.retain(|_, lane| {
            lane.sift(&meant, &mut taken);
            lane.running || !lane.tasks.is_empty()
        });
        taken
    }

    #[cfg(test)]
    pub(super) fn threads(&self) -> usize {
        self.inner.lock().threads
    }

    /// The loop of a pool thread: runs tasks until it has been idle for too long.
    fn serve(self: &Arc<Self>) {
        let mut inner = self.inner.lock();
        loop {
            if let Some((task, key, urgent)) = inner.next() {
                if urgent && inner.has_work() {
                    // One that waited for a thread may have another one now. If there is none it gets the next that is free.
                    let _ = self.call_thread(&mut inner);
                }
                drop(inner);
                task.run();
                inner = self.inner.lock();
                *inner.running(urgent) -= 1;
                inner.has_run(key);
                continue;
            }
            let waited = self.work.wait_for(&mut inner, self.idle);
            if waited.timed_out() && !inner.has_work() {
                inner.threads -= 1;
                return;
            }
        }
    }
}

impl<T> Lane<T> {
    /// Moves the queued tasks for which `meant` returns true to `taken`. A task stays queued if `taken` cannot grow for lack of
    /// memory. The remaining tasks keep their order.
    fn sift(&mut self, meant: impl Fn(&T) -> bool, taken: &mut Vec<T>) {
        for _ in 0..self.tasks.len() {
            let Some(task) = self.tasks.pop_front() else { return };
            if meant(&task) && taken.try_reserve(1).is_ok() {
                taken.push(task);
            } else {
                self.tasks.push_back(task);
            }
        }
    }
}

impl<T: Task> Inner<T> {
    fn is_ready(&mut self, key: u64) {
        let Some(lane) = self.lanes.get(&key) else { return };
        if lane.tasks.front().is_some_and(Task::is_urgent) {
            self.urgent.push_back(key);
        } else {
            self.ready.push_back(key);
        }
    }

    fn wants_thread(&self) -> bool {
        let may_have = if self.urgent.is_empty() {
            // A thread that an urgent task keeps is none that the others could have.
            self.threads - self.urgent_running < limits::QUEUE_THREADS
        } else {
            self.threads < limits::QUEUE_THREADS_URGENT
        };
        // Some of them may have been called and not have come yet.
        let free = self.threads - self.ordinary_running - self.urgent_running;
        self.urgent.len() + self.ready.len() > free && may_have
    }

    /// Returns the counter of running tasks for one priority: urgent if `urgent` is true, and ordinary otherwise.
    fn running(&mut self, urgent: bool) -> &mut usize {
        if urgent {
            &mut self.urgent_running
        } else {
            &mut self.ordinary_running
        }
    }

    fn has_work(&self) -> bool {
        !self.urgent.is_empty() || (!self.ready.is_empty() && self.ordinary_running < limits::QUEUE_THREADS)
    }

    /// Takes the next runnable task and marks its lane (task sequence) as running. Returns (task, lane id, whether it is urgent).
    fn next(&mut self) -> Option<(T, u64, bool)> {
        loop {
            let urgent = !self.urgent.is_empty();
            if !urgent && self.ordinary_running >= limits::QUEUE_THREADS {
                return None;
            }
            let key = self.urgent.pop_front().or_else(|| self.ready.pop_front())?;
            let Some(lane) = self.lanes.get_mut(&key).filter(|lane| !lane.running) else {
                continue;
            };
            if let Some(task) = lane.tasks.pop_front() {
                lane.running = true;
                *self.running(urgent) += 1;
                return Some((task, key, urgent));
            }
        }
    }

    /// Records that the running task of the lane (task sequence) `key` has finished. If the lane has more tasks, it is queued
    /// again behind the other lanes.
    fn has_run(&mut self, key: u64) {
        let Some(lane) = self.lanes.get_mut(&key) else { return };
        lane.running = false;
        if lane.tasks.is_empty() {
            self.lanes.remove(&key);
        } else {
            self.is_ready(key);
        }
    }
}
