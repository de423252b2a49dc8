"""Lists what some containers have not flushed to the stalled volume disk, which of their threads wait for it, and where they write.

Usage: unflushed.py START DUE END AGE PORTS CONTAINERS PLACE...
START is the node's uptime. The sample begins DUE seconds after it, and is cut short after END seconds. The run is AGE seconds old.
The client writes to the PORTS, and the CONTAINERS have a volume on the disk. Both lists are separated by commas.
A PLACE is CONTAINER:PATH, with the path of a mount, or with / for the container's own file system.

It prints these lines, with the paths in the container:
  server CONTAINER       it listens on one of the ports
  flush CONTAINER PATH   a thread waits for a flush of this file
  dirty CONTAINER PATH   this file has unflushed data
  end                    there are no other such threads or files
  data NUMBER PATH       this file has got data during the run; NUMBER counts the places from 0
  scratch NUMBER         the place has changed, but only in files without data
  untouched NUMBER       nothing in the place has changed
"""
import ctypes, errno, os, select, stat, sys, time

# The numbers of system calls on x86-64.
OPENAT2, CACHESTAT = 437, 451
FLUSHES = {"74", "75", "277"}  # fsync, fdatasync, sync_file_range
FLUSHES_WITHOUT_A_FILE = {"26", "162", "306"}  # msync, sync, syncfs
WRITES = {"1", "18", "20", "296", "328"}  # these flush if their file has O_DSYNC

RESOLVE_IN_ROOT, RESOLVE_CACHED = 0x10, 0x20
TCP_LISTEN = "0A"
# The search for written files leaves a place after this many files and directories, or this many files with data.
MAX_VISITED, MAX_FOUND = 2000, 20
# It prints only the newest files of a place.
MAX_PRINTED = 3
READ_ONLY = os.O_RDONLY | os.O_NOATIME | os.O_NONBLOCK
DISK = os.stat("/dev/mapper/volumes").st_rdev
syscall = ctypes.CDLL(None, use_errno=True).syscall
seen_inodes = set()


def now():
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def read(path):
    with open(path, errors="replace") as file:
        return file.read()


def report(*words):
    os.write(1, os.fsencode(" ".join(map(str, words)).replace("\n", " ") + "\n"))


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


def first_processes(running):
    """Returns one process of each container, in their order."""
    first = {}
    for container, process in running:
        first.setdefault(container, process)
    return first


def open_at(directory, name, flags, resolve):
    how = (ctypes.c_uint64 * 3)(flags, 0, resolve)
    descriptor = syscall(OPENAT2, directory, os.fsencode(name), how, ctypes.c_size_t(ctypes.sizeof(how)))
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "openat2")
    return descriptor


def walk(descriptor, path):
    """Yields the descriptor, path and status of all files and directories of a tree, without other file systems. On the stalled
    disk, it yields None for what the kernel has not cached, because opening that would wait for the disk."""
    try:
        status = os.fstat(descriptor)
        yield descriptor, path, status
        for entry in os.scandir(descriptor) if stat.S_ISDIR(status.st_mode) else ():
            if entry.is_file(follow_symlinks=False) or entry.is_dir(follow_symlinks=False):
                yield from walk_entry(descriptor, status.st_dev, entry.name, f"{path.rstrip('/')}/{entry.name}")
    finally:
        os.close(descriptor)


def walk_entry(directory, device, name, path):
    try:
        child = open_at(directory, name, READ_ONLY | os.O_NOFOLLOW, RESOLVE_CACHED if device == DISK else 0)
    except FileNotFoundError:
        return ()
    except BlockingIOError:
        return (None,)
    if os.fstat(child).st_dev == device:
        return walk(child, path)
    os.close(child)
    return ()


def is_dirty(descriptor):
    """Whether the file has pages that are dirty, or on their way to the disk. cachestat needs Linux 6.5."""
    whole_file = (ctypes.c_uint64 * 2)()
    pages = (ctypes.c_uint64 * 5)()
    if syscall(CACHESTAT, descriptor, whole_file, pages, 0) != 0:
        raise OSError(ctypes.get_errno(), "cachestat")
    return bool(pages[1] or pages[2])


def listening_sockets(process, ports):
    """Returns the sockets of the process's pod that listen on these ports, named as in /proc/PID/fd."""
    tables = [f"{process}/net/{table}" for table in ("tcp", "tcp6")]
    rows = [line.split() for table in tables if os.path.exists(table) for line in read(table).splitlines()[1:]]
    return {f"socket:[{row[9]}]" for row in rows if row[3] == TCP_LISTEN and int(row[1].split(":")[1], 16) in ports}


def find_servers(containers, ports):
    """Returns the containers that listen on these ports. All containers of a pod see a socket, but only one has opened it."""
    servers = set()
    sockets = {}

    def check_link(container, link):
        if container not in servers and os.readlink(link) in sockets[container]:
            servers.add(container)
            report("server", container)

    def check_process(container, process):
        if container not in sockets:
            sockets[container] = listening_sockets(process, ports)
        if sockets[container] and container not in servers:
            each(check_link, ((container, f"{process}/fd/{number}") for number in os.listdir(f"{process}/fd")))

    each(check_process, processes(containers) if ports else ())
    return servers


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


def check_file(container, descriptor, path, status):
    if status.st_ino not in seen_inodes and is_dirty(descriptor):
        report("dirty", container, path)
    seen_inodes.add(status.st_ino)


def check_open_files(container, process):
    each(check_open_file, ((container, f"{process}/fd/{number}") for number in os.listdir(f"{process}/fd")))


def check_open_file(container, link):
    status = os.stat(link)
    if status.st_dev == DISK and stat.S_ISREG(status.st_mode) and status.st_nlink > 0:
        path = os.readlink(link)
        descriptor = os.open(link, READ_ONLY)
        check_file(container, descriptor, path, status)
        os.close(descriptor)


def check_volumes(container, process):
    for _, _, device, _, path, *_ in map(str.split, read(f"{process}/mountinfo").splitlines()):
        if device == f"{os.major(DISK)}:{os.minor(DISK)}":
            for character in " \t\n\\":
                path = path.replace(f"\\{ord(character):03o}", character)
            check_tree(container, os.open(f"{process}/root{path}", READ_ONLY), path)


def check_tree(container, top, top_path):
    """Skips what the kernel has not cached, because that has no unflushed data."""
    for descriptor, path, status in filter(None, walk(top, top_path)):
        if stat.S_ISREG(status.st_mode):
            check_file(container, descriptor, path, status)


def sample(containers, servers, due):
    """The most telling parts and the servers come first, because the time may run out."""
    time.sleep(max(due - now(), 0))
    running = sorted(processes(containers), key=lambda found: found[0] not in servers)
    for check in check_threads, check_open_files:
        each(check, running)
    for container, process in first_processes(running).items():
        check_volumes(container, process)
    if running:
        report("end")


def open_place(process, path):
    """Opens a mount of a container. For /, it opens the layer that has only the files that the container has changed."""
    if path == "/":
        root = next(line.split() for line in read(f"{process}/mountinfo").splitlines() if line.split()[4] == "/")
        return os.open(root[-1].split("upperdir=")[1].split(",")[0], READ_ONLY)
    # The path may lead through a link such as /var/run, and it may be a device, which must not be opened.
    handle = open_at(os.open(f"{process}/root", os.O_PATH), path, os.O_PATH, RESOLVE_IN_ROOT)
    mode = os.fstat(handle).st_mode
    is_readable = stat.S_ISDIR(mode) or stat.S_ISREG(mode)
    return os.open(f"/proc/self/fd/{handle}", READ_ONLY) if is_readable else handle


def holds_data(descriptor, path, status):
    """Programs create scripts, locks and empty files again when they start. The stalled disk must not be read."""
    if status.st_size == 0 or path.endswith((".sh", ".pid", ".lock")):
        return False
    may_be_a_program = status.st_mode & stat.S_IXUSR and status.st_dev != DISK
    return not (may_be_a_program and os.pread(descriptor, 4, 0).startswith((b"#!", b"\x7fELF")))


def survey_place(number, process, top_path, since):
    """Prints nothing if it has found no data, but could not see everything."""
    data = []
    has_changed = False
    has_seen_all = True
    for visited, found in enumerate(walk(open_place(process, top_path), top_path)):
        if visited >= MAX_VISITED or len(data) >= MAX_FOUND:
            has_seen_all = False
            break
        if found is None or stat.S_ISBLK(found[2].st_mode):
            has_seen_all = False
            continue
        descriptor, path, status = found
        # A write through mmap sets the times only if its page was clean. A flushed file is clean, but keeps its times.
        is_written = stat.S_ISREG(status.st_mode) and (status.st_mtime >= since or is_dirty(descriptor))
        has_changed = has_changed or is_written or status.st_ctime >= since
        if is_written and holds_data(descriptor, path, status):
            data.append((status.st_mtime, path))
    for _, path in sorted(data, reverse=True)[:MAX_PRINTED]:
        report("data", number, path)
    if has_seen_all and not data:
        report("scratch" if has_changed else "untouched", number)


def survey(places, since):
    """Finds out which places were written since this time of the node's clock. It yields the CPU to the sample."""
    os.nice(19)
    process_of = first_processes(processes({container for container, _ in places}))
    for number, (container, path) in enumerate(places):
        try:
            survey_place(number, process_of[container], path, since)
        except (OSError, LookupError, StopIteration, RecursionError):
            pass  # The place stays unknown.


def start_child(work):
    """Returns the ID of a new process, and its output. One that hangs on the disk can neither be killed nor close that."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        os.dup2(writer, 1)
        for inherited in reader, writer, 0, 2:
            os.close(inherited)
        try:
            work()
        finally:
            os._exit(0)
    os.close(writer)
    return child, reader


def relay(reader, end):
    """Prints a child's output until that is closed, or until the uptime `end`. It always prints what is waiting."""
    while select.select([reader], [], [], max(end - now(), 0))[0] and (data := os.read(reader, 1 << 16)):
        os.write(1, data)
        if now() >= end:
            return


def main(start, due, end, age, ports, containers, *places):
    """The survey runs while the sample waits for its time. Nothing waits for the survey after that."""
    start = float(start)
    ports = {int(port) for port in ports.split(",") if port}
    containers = [container for container in containers.split(",") if container]
    places = [place.split(":", 1) for place in places]
    all_containers = {*containers, *(container for container, _ in places)}
    # The extra second covers the time that this script took to arrive.
    since = time.time() - (now() - start) - float(age) - 1
    sampler, samples = start_child(lambda: sample(containers, find_servers(all_containers, ports), start + float(due)))
    surveyor, findings = start_child(lambda: survey(places, since))
    relay(samples, start + float(end))
    relay(findings, now())
    for child in sampler, surveyor:
        os.kill(child, 9)
    os._exit(0)


main(*sys.argv[1:])
