"""Runs tools, starts and stops detached servers, and finds the process that listens on a port.

Detached servers need /proc of Linux.
"""

import os
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path


class BackendError(Exception):
    """An error whose text is one line that tells the user what is wrong and what to do."""


class Interrupted(Exception):
    """Ends a thread after a Ctrl-C or SIGTERM."""


interrupted = threading.Event()


def run_tool(what, argv, cwd=None):
    """Runs a tool to completion. Raises a failure as one line. On an interrupt, stops the tool and its children."""
    with tempfile.TemporaryFile("w+", errors="replace") as out:
        process = subprocess.Popen([str(a) for a in argv], cwd=cwd, stdin=subprocess.DEVNULL, stdout=out, stderr=subprocess.STDOUT,
                                   start_new_session=True)
        try:
            while process.poll() is None:
                if interrupted.wait(0.02):
                    raise Interrupted
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGTERM)
                process.wait()
        if process.returncode != 0:
            out.seek(0)
            lines = [line.strip() for line in out if line.strip()] or [f"exit {process.returncode}"]
            errors = [line for line in lines if "error" in line.lower()]
            raise BackendError(f"{what} failed: {(errors or lines[-1:])[0][:300]}")


def _stat(pid):
    """Returns the fields of /proc/PID/stat from the third on, or None. The second field, the name, may contain spaces."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return None


def identity(pid):
    """Returns the boot id and start time, which distinguish a process from a later one with the same pid. None if it has ended."""
    fields = _stat(pid)
    if fields is None:
        return None
    # The main thread may be a zombie while other threads are still exiting, and hold the memory and the sockets.
    state, threads = fields[0], int(fields[17])
    if state in "ZX" and threads <= 1:
        return None
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return f"{boot}/{fields[19]}"


def alive(server):
    return server["identity"] is not None and identity(server["pid"]) == server["identity"]


def spawn(argv, log, cwd, append=False):
    """Starts a server in its own session, so that it continues after this script ends or receives a Ctrl-C."""
    log.parent.mkdir(parents=True, exist_ok=True)
    with open(log, "ab" if append else "wb") as out:
        process = subprocess.Popen([str(a) for a in argv], cwd=cwd, stdin=subprocess.DEVNULL, stdout=out,
                                   stderr=subprocess.STDOUT, start_new_session=True)
    return {"pid": process.pid, "identity": identity(process.pid)}


def _signal(servers, number):
    for server in servers:
        if alive(server):
            try:
                os.kill(server["pid"], number)
            except ProcessLookupError:
                pass


def stop(servers, number=signal.SIGTERM, deadline=20):
    """Sends the signal `number`, waits for the servers to end, and kills those that are still running at the deadline."""
    _signal(servers, number)
    end = time.monotonic() + deadline
    while any(map(alive, servers)):
        if time.monotonic() > end:
            _signal(servers, signal.SIGKILL)
        time.sleep(0.02)


def rss_mb(pid):
    fields = _stat(pid)
    return int(fields[21]) * os.sysconf("SC_PAGESIZE") / 1e6 if fields else 0


def last_line(log):
    try:
        lines = log.read_text(errors="replace").strip().splitlines()
    except OSError:
        lines = []
    return lines[-1].strip()[:200] if lines else "(empty log)"


def _listeners():
    """Yields `(ip, port, inode)` of all listening TCP sockets. The ip is None if a socket listens on all addresses."""
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        try:
            rows = Path(table).read_text().splitlines()[1:]
        except OSError:
            continue
        for row in rows:
            fields = row.split()
            if fields[3] != "0A":  # LISTEN
                continue
            address, port = fields[1].split(":")
            # The kernel prints addresses as 32-bit words in host order. An IPv4-mapped IPv6 address has the IPv4 address in the last word.
            if len(address) == 32 and not address.startswith("0" * 16):
                continue
            ip = socket.inet_ntoa(struct.pack("=I", int(address[-8:], 16)))
            yield None if ip == "0.0.0.0" else ip, int(port, 16), fields[9]


def _owner(inode):
    for fd in Path("/proc").glob("[0-9]*/fd/*"):
        try:
            if os.readlink(fd) == f"socket:[{inode}]":
                pid = fd.parts[2]
                command = Path(f"/proc/{pid}/cmdline").read_bytes().decode(errors="replace")
                # The arguments may contain line breaks, but the error must be one line.
                words = "".join(c if c.isprintable() else " " for c in command).split()
                return f"pid {pid} ({' '.join(words)[:120]})"
        except OSError:
            continue
    return "a process that this user cannot see"


def check_addresses_exist(addresses):
    """Raises an error unless this machine has the ip of each `(ip, port)`. Of 127.0.0.0/8, macOS has only 127.0.0.1."""
    for ip in sorted({ip for ip, _ in addresses}):
        try:
            with socket.socket() as unused:
                unused.bind((ip, 0))
        except OSError:
            remedy = f": sudo ifconfig lo0 alias {ip}" if sys.platform == "darwin" else ""
            raise BackendError(f"this machine lacks the address {ip}{remedy}") from None


def _first_taken(addresses):
    """Returns one of the `(ip, port)` on which a process listens, and its inode if the system tells it. None if all are free."""
    if sys.platform == "linux":
        return next(((f"{ip}:{port}", inode) for listener_ip, listener_port, inode in _listeners() for ip, port in addresses
                     if port == listener_port and listener_ip in (None, ip)), None)
    for ip, port in addresses:
        with socket.socket() as client:
            client.settimeout(0.5)
            if client.connect_ex((ip, port)) == 0:
                return f"{ip}:{port}", None
    return None


def check_ports_free(addresses, timeout=0):
    """Raises an error if another process listens on one of the `(ip, port)` for longer than `timeout` seconds."""
    end = time.monotonic() + timeout
    while taken := _first_taken(addresses):
        if time.monotonic() >= end:
            address, inode = taken
            owner = _owner(inode) if inode else "another program"
            raise BackendError(f"port {address} is taken by {owner}, which was not started here: stop it first")
        time.sleep(0.05)
