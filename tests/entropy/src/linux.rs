//! Overrides `getrandom`, and also `syscall`, through which ring makes the same system call.

use std::ffi::{c_long, c_uint, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};
use std::{env, mem, ptr, thread};

use crate::STATE;

/// The environment variable that sets the seed of every test.
const SEED_VARIABLE: &str = "QUICRAFT_SEED";

type Syscall = unsafe extern "C" fn(c_long, ...) -> c_long;

/// Returns the next output of SplitMix64, or `None` if this thread has not been seeded.
fn next() -> Option<u64> {
    let state = STATE.get()?.wrapping_add(0x9e37_79b9_7f4a_7c15);
    STATE.set(Some(state));
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    Some(mixed ^ (mixed >> 31))
}

/// Seeds the current thread if it runs a test, and prints the seed, which the test shows if it fails.
///
/// A test cannot call [`crate::seed`] early enough, because `#[tokio::test]` creates its runtime first.
fn seed_if_test() {
    // The test runner names each thread after the path of its test.
    let thread = thread::current();
    if !thread.name().is_some_and(|name| name.contains("::")) {
        return;
    }
    let seed = match env::var(SEED_VARIABLE) {
        Ok(text) => text.parse().expect("the seed is a number"),
        Err(_) => system_seed(),
    };
    println!("{SEED_VARIABLE}={seed}");
    crate::seed(seed);
}

/// Returns a random number from the operating system.
fn system_seed() -> u64 {
    let mut bytes = [0_u8; 4];
    let flags: c_uint = 0;
    // SAFETY: `bytes` is writable, and has the length that is passed.
    unsafe { original()(libc::SYS_getrandom, bytes.as_mut_ptr(), bytes.len(), flags) };
    u64::from(u32::from_le_bytes(bytes))
}

/// Returns the C library's `syscall`. A lock cannot guard the lookup, because locks call `syscall`.
fn original() -> Syscall {
    static FOUND: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
    let mut found = FOUND.load(Ordering::Relaxed);
    if found.is_null() {
        // SAFETY: The name is a C string.
        found = unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) };
        assert!(!found.is_null(), "the C library must be linked dynamically");
        FOUND.store(found, Ordering::Relaxed);
    }
    // SAFETY: `found` is the address of `syscall`, which has this signature.
    unsafe { mem::transmute::<*mut c_void, Syscall>(found) }
}

/// The original is variadic. Linux passes integers in the same way to variadic functions, and the
/// kernel ignores the arguments that a system call does not have.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    first: *mut u8,
    second: usize,
    third: usize,
    fourth: usize,
    fifth: usize,
    sixth: usize,
) -> c_long {
    if number == libc::SYS_getrandom && STATE.get().is_none() {
        seed_if_test();
    }
    if number != libc::SYS_getrandom || STATE.get().is_none() {
        // SAFETY: The caller has provided valid arguments for this system call.
        return unsafe { original()(number, first, second, third, fourth, fifth, sixth) };
    }
    let bytes = std::iter::from_fn(next).flat_map(u64::to_le_bytes);
    for (offset, byte) in bytes.take(second).enumerate() {
        // SAFETY: The caller of `getrandom` provides `second` writable bytes at `first`.
        unsafe { first.add(offset).write(byte) };
    }
    second as c_long
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize {
    // SAFETY: The function and the system call have the same requirements.
    unsafe { syscall(libc::SYS_getrandom, buffer, length, flags as usize, 0, 0, 0) as isize }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher as _, RandomState};

    /// Returns what `rand` and a hash map choose on a new thread.
    fn choices(seed: Option<u64>) -> [u64; 2] {
        let choose = move || {
            seed.into_iter().for_each(crate::seed);
            [rand::random(), RandomState::new().hash_one(0)]
        };
        std::thread::spawn(choose).join().unwrap()
    }

    #[test]
    fn seed_determines_the_choices_of_libraries() {
        assert_eq!(choices(Some(7)), choices(Some(7)));
        for (one, other) in [(Some(7), Some(8)), (None, None)] {
            let (one, other) = (choices(one), choices(other));
            assert!(one[0] != other[0] && one[1] != other[1]);
        }
    }

    #[test]
    fn thread_of_a_test_is_seeded_by_its_first_random_number() {
        rand::random::<u64>();
        assert!(crate::STATE.get().is_some());
    }
}
