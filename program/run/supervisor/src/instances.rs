//! Runs the instances of the program on this host, one after the other: waits for the lease, starts, checks, stops and restarts.

use std::cell::{Cell, OnceCell, RefCell};
use std::ffi::OsString;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_base::terminal::notify;
use dqlitepy_cluster::leases::{RESTORER, Right, fence_of};
use dqlitepy_folder::Served;
use dqlitepy_instance::{Condition, Health, Lease, Restarts};
use dqlitepy_serve::{Service, lock};
use rustix::process::Pid;

use super::activity::{Activity, Phase};
use super::check::Check;
use super::companion::Companion;
use super::countdown::Countdown;
use super::grant::Grant;
use super::member::{Member, PATIENCE};
use super::options::InstanceOptions;
use super::parts::{Environment, lease_variable};
use super::periodic::Periodic;
use super::status::{Exit, NEEDS_OPERATOR, NODE_FAILED};
use super::supervisor::Supervisor;
use super::tenant::{Attempt, Held, Tenant};
use super::{clock, descendants, leaving, mode};

const RETRY: Duration = Duration::from_millis(200);
/// How often the reason of a wait is logged.
const REPEAT: Duration = Duration::from_secs(30);
/// The pauses between checks, before the first success and after it.
const CHECK_PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(1)];
/// How long a start without `--start-timeout` holds up the other hosts.
const LONGEST_TURN: Duration = Duration::from_secs(600);

pub(super) struct Instances<'a> {
    pub(super) options: &'a InstanceOptions,
    pub(super) program: &'a [OsString],
    /// Returns the program's variables for the token of its lease.
    pub(super) environment: &'a dyn Fn(Option<&str>) -> Environment,
    /// They prepare a start in this order, and follow its end in the opposite one.
    pub(super) companions: &'a [&'a dyn Companion],
    pub(super) folder: &'a Served,
    pub(super) member: &'a Member,
    pub(super) service: &'a Service,
    pub(super) supervisor: &'a Supervisor,
    pub(super) activity: &'a Arc<Activity>,
}

/// Why an instance has ended.
enum End {
    Exited(i32),
    Failed(Failure),
    LeaseLost,
    /// A companion asks for a new start, for this reason.
    Restart(&'static str),
    /// The host with this address takes over.
    Switch(String),
    /// A signal came before the start, or the node has failed.
    Stopping,
    Fatal(Exit),
}

/// What lasts from one instance to the next.
struct Course {
    tenant: Option<Tenant>,
    held: RefCell<Option<Held>>,
    reporter: Option<Periodic>,
    /// Is set when the program has got the signal that ends `run` too.
    farewell: OnceCell<Option<Periodic>>,
    /// Another host has begun `--one-instance`.
    is_overruled: Arc<AtomicBool>,
    /// Why the last instance may have left something that only this host has.
    unstored: Cell<Option<String>>,
}

impl Course {
    fn release(&self) {
        if let Some((tenant, held)) = self.tenant.as_ref().zip(self.held.take()) {
            tenant.release(held);
        }
    }

    fn report(&self) {
        self.reporter.iter().for_each(Periodic::wake);
    }
}

/// Repeats `step` until it has a result, or a failure that needs the operator. Returns None if `run` stops first.
pub(super) fn persist<T>(
    service: &Service,
    supervisor: &Supervisor,
    mut step: impl FnMut() -> Result<Option<T>>,
) -> Result<Option<T>> {
    let mut logged = None::<Instant>;
    while !service.is_stopping() && supervisor.departure().is_none() {
        match step() {
            Ok(None) => supervisor.pause(Duration::ZERO, || true),
            Err(failure) if !failure.needs_operator() => {
                if logged.is_none_or(|at| at.elapsed() >= REPEAT) {
                    logged = Some(Instant::now());
                    log::warn!("the program cannot start yet: {failure}");
                    notify("READY=1\nSTATUS=waiting for the other members");
                }
                supervisor.pause(RETRY, || service.is_stopping());
            }
            done => return done,
        }
    }
    Ok(None)
}

impl Instances<'_> {
    /// Returns the last exit code of the program, or None if a signal or a failure of the node has prevented or ended it.
    pub(super) fn run(&self) -> std::result::Result<Option<i32>, Exit> {
        let Some(course) = persist(self.service, self.supervisor, || self.prepare().map(Some))? else {
            return Ok(None);
        };
        let (is_overruled, wake) = (Arc::clone(&course.is_overruled), self.supervisor.waker());
        let overrule = move || {
            is_overruled.store(true, Ordering::Release);
            wake();
        };
        let _watch = (!self.options.one_instance)
            .then(|| mode::watch(self.member.clone(), overrule))
            .transpose()?;
        let ended = self.repeat(&course);
        course.release();
        let unstored = course.unstored.take().filter(|_| ended.is_ok()).map(|cause| {
            let advice = "start this host and a majority again, and see in its log which files it keeps or sets aside";
            Exit(
                NODE_FAILED,
                format!("the program's last changes may be missing on the other hosts: {cause}. What to do: {advice}"),
            )
        });
        self.reason_to_stop(&course).or(unstored).map_or(ended, Err)
    }

    fn prepare(&self) -> Result<Course> {
        let options = self.options;
        let right = if options.one_instance {
            Some(Right::Run)
        } else {
            options.check.as_ref().map(|_| Right::Start)
        };
        let tenant = |right| Tenant::new(self.member, right, options.lease, Arc::new(self.supervisor.waker()));
        let reporter = || mode::report(self.member.clone(), Arc::clone(self.activity));
        Ok(Course {
            tenant: right.map(tenant).transpose()?,
            held: RefCell::default(),
            reporter: options.is_supervised().then(reporter).transpose()?,
            farewell: OnceCell::new(),
            is_overruled: Arc::default(),
            unstored: Cell::default(),
        })
    }

    fn repeat(&self, course: &Course) -> std::result::Result<Option<i32>, Exit> {
        let (mut restarts, mut delay) = (Restarts::default(), Duration::ZERO);
        while self.acquire(course, std::mem::take(&mut delay))? {
            let health = Arc::default();
            let is_last = || !self.options.restarts() || self.supervisor.departure().is_some();
            let cause = match self.run_once(course, &health) {
                End::Stopping => break,
                End::Fatal(exit) => return Err(exit),
                End::Exited(code) if is_last() => return Ok(Some(code)),
                End::Failed(failure) if is_last() || failure.needs_operator() => {
                    return Err(failure.into());
                }
                End::Exited(code) => format!("the program has ended with code {code}"),
                End::Failed(failure) => failure.message,
                End::LeaseLost => {
                    log::warn!("the program was stopped, because this host has lost the lease");
                    self.activity.restarts.fetch_add(1, Ordering::Relaxed);
                    continue;
                }
                End::Restart(reason) => {
                    log::info!("the program starts again, because {reason}");
                    continue;
                }
                End::Switch(successor) => {
                    course.release();
                    log::info!("the program was stopped for {successor}");
                    continue;
                }
            };
            self.activity.restarts.fetch_add(1, Ordering::Relaxed);
            let restart = restarts.after_failure(lock(&health).worked_for(clock::now()));
            if restart.yields || !self.options.one_instance {
                course.release();
            }
            if restart.yields && self.options.one_instance {
                delay = restart.pause;
                log::warn!("{cause}; it starts again on another host, or here in {delay:?}");
            } else {
                log::warn!("{cause}; it starts again in {:?}", restart.pause);
                self.supervisor
                    .pause(restart.pause, || self.reason_to_end(course, None).is_some());
            }
        }
        Ok(None)
    }

    /// Waits until the program may start. Returns false if `run` has to end.
    fn acquire(&self, course: &Course, delay: Duration) -> Result<bool> {
        let mut contest = course.tenant.as_ref().map(|tenant| (tenant, tenant.candidate(delay)));
        let acquired = persist(self.service, self.supervisor, || {
            let may_start = self.reason_to_stop(course).is_none();
            let Some((tenant, candidate)) = contest.as_mut().filter(|_| may_start) else {
                return Ok(Some(may_start));
            };
            let attempt = tenant.attempt(candidate, |lease| self.note_holder(course, lease));
            // The former grant must not keep the lease from a successor.
            course.held.take();
            if attempt.as_ref().is_err_and(Failure::is_unanswered)
                && !matches!(self.activity.phase(), Phase::Waiting(_))
            {
                self.activity.set(Phase::CutOff);
            }
            match attempt? {
                Attempt::Granted(held) => drop(course.held.replace(Some(held))),
                Attempt::Waited => return Ok(None),
                Attempt::Abolished => return Err(Failure::new(mode::NEEDS_ALL_HOSTS)),
            }
            Ok(Some(true))
        });
        self.activity.set(Phase::Stopped);
        Ok(acquired? == Some(true))
    }

    fn note_holder(&self, course: &Course, Lease { holder, .. }: &Lease) {
        if holder.is_empty() || matches!(self.activity.phase(), Phase::Waiting(known) if known == *holder) {
            return;
        }
        // The files that differ from the successor's are set aside, with a warning.
        if *holder != self.member.address {
            course.unstored.take();
        }
        let text = match (*holder == self.member.address, self.options.one_instance) {
            (true, _) => "waiting until the lease of an earlier `run` on this host expires".to_owned(),
            _ if holder == RESTORER => "waiting for the end of a restore".to_owned(),
            (_, true) => format!("waiting: the program runs on {holder}"),
            (_, false) => format!("waiting until the program on {holder} has passed its check"),
        };
        self.activity.set(Phase::Waiting(holder.clone()));
        log::info!("{text}");
    }

    fn run_once(&self, course: &Course, health: &Arc<Mutex<Health>>) -> End {
        let grant = course
            .held
            .borrow()
            .as_ref()
            .filter(|_| self.options.one_instance)
            .map(|it| Arc::clone(&it.grant));
        let fence = grant.as_ref().map(|grant| fence_of(&grant.token)).unwrap_or_default();
        if let Some(grant) = &grant {
            log::info!("this host is active");
            self.folder.set_fence(&fence);
            if let Some(tenant) = &course.tenant {
                tenant.lead_early(|| self.service.is_stopping() || !grant.is_valid() || grant.successor().is_some());
            }
        }
        let mut begun = Vec::new();
        let prepared = self.companions.iter().try_for_each(|companion| {
            begun.push(companion);
            companion.before_start(&fence)
        });
        let end = match self.reason_to_end(course, grant.as_deref()) {
            Some(end) => end,
            None => prepared
                .and_then(|()| self.supervise(course, health, grant.as_ref()))
                .unwrap_or_else(End::Failed),
        };
        self.activity.set(Phase::Stopped);
        grant.iter().for_each(|grant| grant.end_processes());
        let has_lease = || grant.as_ref().is_none_or(|grant| grant.is_valid());
        if has_lease() && !matches!(end, End::Stopping | End::Fatal(_)) {
            self.folder.finish();
        }
        if grant.is_some() {
            self.folder.set_fence(dqlitepy_folder::fence::WAITING);
        }
        let was_cut_short = course.farewell.get().is_some() && !has_lease();
        course
            .unstored
            .set(was_cut_short.then(|| "the lease was lost while the program ended".to_owned()));
        for companion in begun.into_iter().rev() {
            if let Err(failure) = companion.after_end(&has_lease) {
                log::error!("{failure}");
                course.unstored.set(Some(failure.message));
            }
        }
        if self.supervisor.finish_instance() {
            self.service.begin_stopping();
        }
        course.report();
        end
    }

    /// Starts the program, and returns when its processes have ended.
    fn supervise(&self, course: &Course, health: &Arc<Mutex<Health>>, grant: Option<&Arc<Grant>>) -> Result<End> {
        let _checker = self
            .options
            .check
            .clone()
            .map(|check| self.check(check, Arc::clone(health)))
            .transpose()?;
        if self.options.check.is_none() {
            lock(health).record(true, clock::now());
        }
        self.activity.set(Phase::Running(Arc::clone(health), grant.cloned()));
        let token = grant.map(|grant| grant.token.as_str());
        let mut environment = (self.environment)(token);
        environment.extend(token.map(|token| lease_variable(&self.folder.record, token)));
        let reaper = match self.supervisor.start(self.program, environment) {
            Ok(reaper) => reaper,
            Err(exit) => return Ok(End::Fatal(exit)),
        };
        // A nearby leader hands over while the program starts, so that the start does not wait for the transfer.
        self.member.want_leadership(grant.is_some());
        let (began, reported) = (Instant::now(), Cell::new(""));
        let (for_systemd, for_leftovers) = (OnceCell::new(), OnceCell::new());
        let ended = self.supervisor.wait(reaper, || {
            let is_planned = self.supervisor.is_asked_to_end();
            if self.supervisor.has_leftovers() && for_leftovers.get_or_init(|| self.countdown(is_planned)).has_expired()
            {
                self.supervisor.kill_leftovers(reaper);
                self.log_kill("a process that the program has left");
            }
            if is_planned {
                for_systemd.get_or_init(|| self.countdown(true));
                course
                    .farewell
                    .get_or_init(|| leaving::announce(self.member.clone()).ok());
            }
            // Load balancers stop sending visitors while the program finishes its requests.
            if self.supervisor.departure().is_some() {
                self.activity.set(Phase::Stopped);
            }
            if reported.replace(self.activity.name()) != reported.get() {
                course.report();
            }
            self.reason_to_end(course, grant.map(Arc::as_ref))
                .or_else(|| self.judge(course, health, began.elapsed()))
        });
        self.activity.set(Phase::Stopped);
        self.member.want_leadership(false);
        match &ended {
            Ok(_) => {}
            Err(End::Fatal(_)) => descendants::kill_all(),
            Err(end) => self.stop(reaper, end, grant.map(Arc::as_ref)),
        }
        Ok(ended.map_or_else(|end| end, End::Exited))
    }

    /// A program that has failed, or cannot store anything, gets no time for its waits.
    fn countdown(&self, is_planned: bool) -> Countdown {
        let (member, barrier) = (
            is_planned.then(|| self.member.clone()),
            self.folder.barrier().filter(|_| is_planned),
        );
        Countdown::start(self.options.stop_timeout, member, barrier, self.supervisor.waker())
    }

    fn stop(&self, reaper: Pid, end: &End, grant: Option<&Grant>) {
        let is_switch = matches!(end, End::Switch(_));
        if !self.supervisor.terminate(reaper, &self.countdown(is_switch)) {
            self.log_kill("the program");
        } else if is_switch && grant.is_some_and(Grant::is_over) {
            log::error!("the program was killed while it ended, because this host has lost the lease");
        } else {
            return;
        }
        // This precedes the release, so `activate` finds it when the successor runs.
        if let Some(grant) = grant.filter(|_| is_switch) {
            let record = || {
                self.member
                    .leases(PATIENCE)?
                    .record_kill(&self.member.address, &grant.token)
            };
            while record().is_err_and(|it| it.is_transient()) && grant.is_valid() && !self.service.is_stopping() {
                std::thread::sleep(RETRY);
            }
        }
    }

    fn log_kill(&self, victim: &str) {
        log::error!(
            "{victim} was killed, because it had not ended {:?} after TERM. Data that it had not saved is lost. What to do: \
             raise --stop-timeout",
            self.options.stop_timeout
        );
    }

    fn check(&self, check: Check, health: Arc<Mutex<Health>>) -> Result<Periodic> {
        let (member, wake, mut logged) = (self.member.clone(), self.supervisor.waker(), Instant::now());
        let barrier = self.folder.barrier();
        Periodic::start("run-check", CHECK_PAUSES[0], move || {
            let (result, before, checked) = (check.run(), lock(&health).condition(), clock::now());
            if result.is_err() && before == Condition::Passing {
                // Balancers must not wait for the cluster's answer.
                lock(&health).record(false, checked);
            }
            let held = (result.is_err() && before != Condition::Starting).then(|| {
                member
                    .longest_commit()
                    .max(barrier.as_ref().map(|it| it.longest_wait()).unwrap_or_default())
            });
            let mut health = lock(&health);
            health.record(result.is_ok(), checked);
            health.excuse(held.unwrap_or_default(), clock::now());
            if health.condition() != before || (result.is_err() && logged.elapsed() >= REPEAT) {
                logged = Instant::now();
                match result {
                    Ok(()) => log::info!("the program passes its check"),
                    Err(error) => log::warn!("the program does not pass its check: {error}"),
                }
            }
            wake();
            CHECK_PAUSES[usize::from(health.condition() != Condition::Starting)]
        })
    }

    /// Lets the next host start when it is time, and returns a failure if the checks demand a restart.
    fn judge(&self, course: &Course, health: &Mutex<Health>, age: Duration) -> Option<End> {
        let options = self.options;
        let is_starting = lock(health).condition() == Condition::Starting;
        let message = if let Some(limit) = options.start_timeout.filter(|limit| is_starting && age >= *limit) {
            format!("the program has not passed its check within {limit:?}")
        } else if options.restarts() && lock(health).has_failed_for(options.check_timeout) {
            format!("the program has failed its check for {:?}", options.check_timeout)
        } else {
            if !options.one_instance && (!is_starting || age >= options.start_timeout.unwrap_or(LONGEST_TURN)) {
                course.release();
            }
            return None;
        };
        Some(End::Failed(Failure {
            cause: Cause::Timeout,
            message,
        }))
    }

    fn reason_to_end(&self, course: &Course, grant: Option<&Grant>) -> Option<End> {
        (self.reason_to_stop(course).map(End::Fatal))
            .or_else(|| self.service.is_stopping().then_some(End::Stopping))
            .or_else(|| (!grant?.is_valid()).then_some(End::LeaseLost))
            // A program that is ending anyway keeps its time for that.
            .or_else(|| {
                grant?
                    .successor()
                    .filter(|_| self.supervisor.departure().is_none())
                    .map(End::Switch)
            })
            .or_else(|| {
                self.companions
                    .iter()
                    .find_map(|it| it.reason_to_restart())
                    .map(End::Restart)
            })
    }

    /// Returns why `run` has to end with an error.
    fn reason_to_stop(&self, course: &Course) -> Option<Exit> {
        let overruled = || {
            course
                .is_overruled
                .load(Ordering::Acquire)
                .then(|| mode::NEEDS_ONE_INSTANCE.to_owned())
        };
        let own = self
            .folder
            .reason_to_stop()
            .or_else(overruled)
            .map(|reason| Exit(NEEDS_OPERATOR, reason));
        own.or_else(|| self.companions.iter().find_map(|companion| companion.reason_to_stop()))
    }
}
