"""Lists what some containers have not flushed to the stalled volume disk, and which of their threads wait for it.

Usage: unflushed.py START DUE END CONTAINER...
START is the node's uptime. The sample begins DUE seconds after it, and is cut short after END seconds.
Prints "flush CONTAINER PATH" and "dirty CONTAINER PATH" with the paths in the container, and "end" if the sample is complete.
"""
import ctypes, errno, os, select, stat, sys, time

# The numbers of system calls on x86-64.
OPENAT2, CACHESTAT = 437, 451
FLUSHES = {"74", "75", "277"}  # fsync, fdatasync, sync_file_range
FLUSHES_WITHOUT_A_FILE = {"26", "162", "306"}  # msync, sync, syncfs
WRITES = {"1", "18", "20", "296", "328"}  # these flush if their file has O_DSYNC

RESOLVE_CACHED = 0x20
READ_ONLY = os.O_RDONLY | os.O_NOATIME | os.O_NONBLOCK
DISK = os.stat("/dev/mapper/volumes").st_rdev
syscall = ctypes.CDLL(None, use_errno=True).syscall
seen_inodes = set()


def now():
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def read(path):
    with open(path, errors="replace") as file:
        return file.read()


def report(kind, container, path):
    os.write(1, os.fsencode(f"{kind} {container} {path}".replace("\n", " ") + "\n"))


def each(function, items):
    """Processes, threads and files may vanish at any time."""
    for item in items:
        try:
            function(*item)
        except (FileNotFoundError, ProcessLookupError):
            pass


def processes(containers):
    for group, _, _ in os.walk("/sys/fs/cgroup/kubepods.slice"):
        for container in containers:
            if container in group:
                yield from ((container, f"/proc/{pid}") for pid in read(f"{group}/cgroup.procs").split())


def check_threads(container, process):
    each(check_thread, ((container, f"{process}/task/{thread}") for thread in os.listdir(f"{process}/task")))


def check_thread(container, thread):
    call, *arguments = read(f"{thread}/syscall").split()
    if call in FLUSHES_WITHOUT_A_FILE:
        report("flush", container, "")
    elif call in FLUSHES | WRITES:
        number = int(arguments[0], 16)
        flags = int(read(f"{thread}/fdinfo/{number}").split("flags:")[1].split()[0], 8)
        if (call in FLUSHES or flags & os.O_DSYNC) and os.stat(f"{thread}/fd/{number}").st_dev == DISK:
            report("flush", container, os.readlink(f"{thread}/fd/{number}"))


def check_file(container, descriptor, path):
    """Reports the file if it has pages that are dirty, or on their way to the disk. cachestat needs Linux 6.5."""
    inode, whole_file, pages = os.fstat(descriptor).st_ino, (ctypes.c_uint64 * 2)(), (ctypes.c_uint64 * 5)()
    if syscall(CACHESTAT, descriptor, whole_file, pages, 0) != 0:
        raise OSError(ctypes.get_errno(), "cachestat")
    if (pages[1] or pages[2]) and inode not in seen_inodes:
        report("dirty", container, path)
    seen_inodes.add(inode)
    os.close(descriptor)


def check_open_files(container, process):
    each(check_open_file, ((container, f"{process}/fd/{number}") for number in os.listdir(f"{process}/fd")))


def check_open_file(container, link):
    status = os.stat(link)
    if status.st_dev == DISK and stat.S_ISREG(status.st_mode) and status.st_nlink > 0:
        check_file(container, os.open(link, READ_ONLY), os.readlink(link))


def check_volumes(container, process):
    for _, _, device, _, path, *_ in map(str.split, read(f"{process}/mountinfo").splitlines()):
        if device == f"{os.major(DISK)}:{os.minor(DISK)}":
            for character in " \t\n\\":
                path = path.replace(f"\\{ord(character):03o}", character)
            check_tree(container, os.open(f"{process}/root{path}", READ_ONLY), path)


def check_tree(container, descriptor, path):
    """Skips what the kernel has not cached. Nothing has written to that, and opening it would wait for the disk."""
    if not stat.S_ISDIR(os.fstat(descriptor).st_mode):
        return check_file(container, descriptor, path)
    for entry in os.scandir(descriptor):
        if entry.is_file(follow_symlinks=False) or entry.is_dir(follow_symlinks=False):
            how = (ctypes.c_uint64 * 3)(READ_ONLY, 0, RESOLVE_CACHED)
            child = syscall(OPENAT2, descriptor, os.fsencode(entry.name), how, ctypes.c_size_t(ctypes.sizeof(how)))
            if child >= 0:
                check_tree(container, child, f"{path}/{entry.name}")
            elif ctypes.get_errno() not in (errno.EAGAIN, errno.ENOENT):
                raise OSError(ctypes.get_errno(), "openat2")
    os.close(descriptor)


def sample(containers):
    """The most telling parts come first, because the time may run out."""
    running = list(processes(containers))
    for check in check_threads, check_open_files:
        each(check, running)
    one_of_each = dict(reversed(running))
    for container, process in one_of_each.items():
        check_volumes(container, process)
    if one_of_each:
        os.write(1, b"end\n")


def main(start, due, end, *containers):
    """The sample has a process of its own, because one that hangs on the disk can neither be killed nor close its output."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        os.dup2(writer, 1)
        for inherited in reader, writer, 0, 2:
            os.close(inherited)
        time.sleep(max(float(start) + float(due) - now(), 0))
        try:
            sample(containers)
        finally:
            os._exit(0)
    os.close(writer)
    while (left := float(start) + float(end) - now()) > 0 and select.select([reader], [], [], left)[0] and (data := os.read(reader, 1 << 16)):
        os.write(1, data)
    os.kill(child, 9)
    os._exit(0)


main(*sys.argv[1:])
