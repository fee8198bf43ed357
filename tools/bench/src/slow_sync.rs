//! A library for `LD_PRELOAD` that makes every sync of a program take `SYNC_DELAY_US` microseconds
//! longer. Unlike a slow file system, it needs no privileges and takes no processor time.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::LazyLock;
use std::time::Duration;

type SyncCall = unsafe extern "C" fn(c_int) -> c_int;

/// Makes `dlsym` search only the libraries that were loaded after this one.
const RTLD_NEXT: *mut c_void = -1_isize as *mut c_void;

unsafe extern "C" {
    fn dlsym(handle: *mut c_void, name: *const c_char) -> Option<SyncCall>;
}

static DELAY: LazyLock<Duration> = LazyLock::new(|| {
    let micros = std::env::var("SYNC_DELAY_US").ok().and_then(|text| text.parse().ok());
    Duration::from_micros(micros.expect("SYNC_DELAY_US is a number"))
});

fn sync_late(name: &CStr, descriptor: c_int) -> c_int {
    std::thread::sleep(*DELAY);
    // SAFETY: both functions of the C library have this type, and accept any number.
    unsafe { dlsym(RTLD_NEXT, name.as_ptr()).expect("the C library can sync")(descriptor) }
}

#[unsafe(no_mangle)]
extern "C" fn fsync(descriptor: c_int) -> c_int {
    sync_late(c"fsync", descriptor)
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(descriptor: c_int) -> c_int {
    sync_late(c"fdatasync", descriptor)
}
