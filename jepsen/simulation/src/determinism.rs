//! Removes the three sources of chance from a run: the clock, random numbers, and the order of threads.
//!
//! tokio's clock is paused, and jumps to the next timer when all tasks wait. This program defines `clock_gettime` and
//! `getrandom`, which take the place of the C library's. So `std::time::Instant`, hash maps, `select!` and openraft's
//! timeouts follow the simulation, without a change of their code. Some libraries keep global counters, so a process
//! runs only one simulation.

use std::{
    cell::RefCell,
    ffi::{c_int, c_uint, c_void},
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use anyhow::Result;
use holdfast_host::scheduler::{Scheduler, under};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use tokio::{sync::Notify, time::Instant};

/// The step of the simulated clock. It is the resolution of tokio's timers.
pub const TICK: Duration = Duration::from_millis(1);
/// How often the other tasks may run before the clock advances by one tick. tokio polls up to 61 of them each time.
const TURNS_PER_TICK: usize = 6;

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// The reading of the clock at the start. It is not 0, because code subtracts from the current time.
const START_NANOS: u64 = 1_000_000 * NANOS_PER_SECOND;

/// The simulated monotonic clock, or 0 outside a simulation.
static NOW_NANOS: AtomicU64 = AtomicU64::new(0);
/// The reading of tokio's clock at the start.
static START: OnceLock<Instant> = OnceLock::new();
static TASK_RUNS: Notify = Notify::const_new();

thread_local! {
    /// The source of randomness of the simulation's thread.
    static ENTROPY: RefCell<Option<Xoshiro256PlusPlus>> = const { RefCell::new(None) };
}

/// Runs `simulation` on simulated time, with an empty directory. A panic in any of its tasks ends the process.
pub fn simulate<T: Send>(
    seed: u64,
    simulation: impl AsyncFnOnce(&Path) -> Result<T> + Send,
) -> Result<T> {
    // Prefer a directory in memory, where the state store's syncs take no real time.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
    let (report, path) = (std::panic::take_hook(), dir.path().to_owned());
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        let _ = std::fs::remove_dir_all(&path);
        std::process::exit(1);
    }));
    let run = || {
        ENTROPY.set(Some(Xoshiro256PlusPlus::seed_from_u64(seed)));
        NOW_NANOS.store(START_NANOS, Ordering::Relaxed);
        holdfast_host::task::RUNS_IN_TURN.set(true);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .on_thread_unpark(follow_tokios_clock)
            .build()?;
        runtime.spawn(advance_while_busy());
        runtime.block_on(async {
            follow_tokios_clock();
            under(Arc::new(Unhindered), simulation(dir.path())).await
        })
    };
    // Run on a new thread, so that the random hash keys of its hash maps come from the simulation's seed.
    let result = std::thread::scope(|scope| scope.spawn(run).join());
    NOW_NANOS.store(0, Ordering::Relaxed);
    result.expect("a panic ends the process")
}

/// A scheduler that runs each task without delay, and notifies the simulated clock that a task is running.
pub struct Unhindered;

impl Scheduler for Unhindered {
    fn poll_turn(&self, _: &mut Context<'_>) -> Poll<()> {
        TASK_RUNS.notify_one();
        Poll::Ready(())
    }
}

fn follow_tokios_clock() {
    let elapsed = START.get_or_init(Instant::now).elapsed();
    NOW_NANOS.store(START_NANOS + elapsed.as_nanos() as u64, Ordering::Relaxed);
}

/// Advances both clocks while tasks keep running, because some tasks spin until the time has changed.
async fn advance_while_busy() {
    let (mut tick, mut turns) = (0, 0);
    loop {
        TASK_RUNS.notified().await;
        tokio::task::yield_now().await;
        let now = NOW_NANOS.load(Ordering::Relaxed);
        if now != tick {
            (tick, turns) = (now, 0);
        }
        turns += 1;
        if turns == TURNS_PER_TICK {
            NOW_NANOS.fetch_add(TICK.as_nanos() as u64, Ordering::Relaxed);
            tokio::time::advance(TICK).await;
        }
    }
}

// SAFETY: this has the signature and the contract of the C library's function.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let now = NOW_NANOS.load(Ordering::Relaxed);
    // The simulated machine is never suspended, so the two clocks agree.
    if now == 0 || ![libc::CLOCK_MONOTONIC, libc::CLOCK_BOOTTIME].contains(&clock) {
        // SAFETY: the system call has the same contract as this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    }
    let now = libc::timespec {
        tv_sec: (now / NANOS_PER_SECOND) as _,
        tv_nsec: (now % NANOS_PER_SECOND) as _,
    };
    // SAFETY: the caller passes a writable `timespec`.
    unsafe { time.write(now) };
    0
}

// SAFETY: this has the signature and the contract of the C library's function.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    ENTROPY.with_borrow_mut(|entropy| {
        let Some(entropy) = entropy else {
            // SAFETY: the system call has the same contract as this function.
            return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
        };
        for offset in 0..length {
            // SAFETY: the caller passes `length` writable bytes.
            unsafe { buffer.cast::<u8>().add(offset).write(entropy.random()) };
        }
        length as isize
    })
}
