//! A library for `LD_PRELOAD` that makes every sync of a program take longer. With
//! `SYNC_DELAY_US=50-500`, each is delayed by a random time from 50 to 500 microseconds. Unlike a
//! slow file system, it needs no privileges and takes no CPU time.

#![expect(unsafe_code, reason = "this library replaces functions of the C library")]

use std::ffi::{CStr, c_int, c_void};
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

type SyncCall = unsafe extern "C" fn(c_int) -> c_int;
type WriteCall = unsafe extern "C" fn(c_int, *const c_void, usize, i64) -> isize;

static DELAY_US: LazyLock<(u64, u64)> = LazyLock::new(|| {
    let text = std::env::var("SYNC_DELAY_US").unwrap_or_default();
    let range = text.split_once('-').and_then(|(from, to)| from.parse().ok().zip(to.parse().ok()));
    range.expect("SYNC_DELAY_US is two numbers with a dash between them")
});

fn delay() {
    let (from, to) = *DELAY_US;
    let random = RandomState::new().hash_one(());
    std::thread::sleep(Duration::from_micros(from + random % (to - from + 1)));
}

/// Finds the function of the C library that this library replaces.
///
/// # Safety
///
/// `T` has to be the type of that function.
unsafe fn original<T: Copy>(name: &CStr) -> T {
    // SAFETY: the name ends with a zero byte, and the caller knows the type.
    unsafe {
        let address = libc::dlsym(libc::RTLD_NEXT, name.as_ptr());
        assert!(!address.is_null(), "the C library lacks {name:?}");
        std::mem::transmute_copy(&address)
    }
}

fn sync_late(name: &CStr, descriptor: c_int) -> c_int {
    delay();
    // SAFETY: both functions of the C library have this type, and accept any number.
    unsafe { original::<SyncCall>(name)(descriptor) }
}

#[unsafe(no_mangle)]
extern "C" fn fsync(descriptor: c_int) -> c_int {
    sync_late(c"fsync", descriptor)
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(descriptor: c_int) -> c_int {
    sync_late(c"fdatasync", descriptor)
}

/// A write to a file that was opened with `O_DSYNC` includes a sync.
#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(file: c_int, bytes: *const c_void, count: usize, at: i64) -> isize {
    // SAFETY: `fcntl` accepts any number, and the other arguments are passed on unchanged.
    unsafe {
        if libc::fcntl(file, libc::F_GETFL) & libc::O_DSYNC != 0 {
            delay();
        }
        original::<WriteCall>(c"pwrite64")(file, bytes, count, at)
    }
}
