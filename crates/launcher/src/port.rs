//! Reserves loopback ports among the processes of one user.
//!
//! Each port has a lock file in the temporary directory. Unlike a bound socket, the lock also holds while a
//! server is killed and restarted.

use std::{
    env, fs,
    fs::File,
    io,
    net::{Ipv4Addr, TcpListener},
    process,
    sync::atomic::{AtomicU16, Ordering},
};

use rustix::process::getuid;

/// Below the range that the system uses for outgoing connections.
const FIRST_PORT: u16 = 20_000;
const PORT_COUNT: u16 = 10_000;

/// A port between 20000 and 29999 that is reserved until this value is dropped, even while nothing listens on
/// it.
#[derive(Debug)]
pub struct Port {
    number: u16,
    /// The lock is released when the process ends, however it ends; the empty file remains.
    _lock: File,
}

impl Port {
    /// Reserves a free port.
    ///
    /// # Errors
    ///
    /// Returns an error if all ports are taken, or if the directory for the locks cannot be written.
    pub fn lock() -> io::Result<Self> {
        static ATTEMPTS: AtomicU16 = AtomicU16::new(0);

        // Consecutive pids start 97 ports apart, so processes seldom try the same ones.
        let start = process::id().wrapping_mul(97) % u32::from(PORT_COUNT);
        for _ in 0..PORT_COUNT {
            let attempt = u32::from(ATTEMPTS.fetch_add(1, Ordering::Relaxed));
            let offset = u16::try_from((start + attempt) % u32::from(PORT_COUNT)).unwrap_or_default();
            if let Some(port) = Self::try_lock(FIRST_PORT + offset)? {
                return Ok(port);
            }
        }

        Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            "all ports from 20000 to 29999 are taken",
        ))
    }

    /// Returns `None` if another process has the port, or if a program listens on it.
    fn try_lock(number: u16) -> io::Result<Option<Self>> {
        let directory = env::temp_dir().join(format!("launcher-ports-{}", getuid().as_raw()));
        fs::create_dir_all(&directory)?;
        let lock = File::options()
            .create(true)
            .append(true)
            .open(directory.join(number.to_string()))?;
        let is_locked = lock.try_lock().is_ok();
        let is_free = is_locked && TcpListener::bind((Ipv4Addr::LOCALHOST, number)).is_ok();

        Ok(is_free.then_some(Self { number, _lock: lock }))
    }

    /// The number of the port.
    #[must_use]
    pub const fn number(&self) -> u16 {
        self.number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_given_once_and_again_after_it_was_dropped() {
        let ports: Vec<_> = (0..100).map(|_| Port::lock().unwrap()).collect();
        let mut numbers: Vec<_> = ports.iter().map(Port::number).collect();
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers.len(), 100);
        assert!(numbers.iter().all(|number| (20_000..30_000).contains(number)));

        let number = ports[0].number();
        assert!(Port::try_lock(number).unwrap().is_none());
        drop(ports);
        assert!(Port::try_lock(number).unwrap().is_some());
    }

    #[test]
    fn a_port_on_which_something_listens_is_not_given() {
        let port = Port::lock().unwrap();
        let number = port.number();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, number)).unwrap();
        drop(port);
        assert!(Port::try_lock(number).unwrap().is_none());
        drop(listener);
    }
}
