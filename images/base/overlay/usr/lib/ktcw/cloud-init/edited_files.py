"""Keeps a file that somebody has edited, before ktcw-vm replaces it.

The node records the digest of every version of a file that ktcw-vm has written. Any other content is an edit. The record is on the
system disk, so it goes back in time with a snapshot.

As a program, this reads lines in the format of sha256sum: the files that the caller is about to write. It prints "FILE<tab>COPY" for
each edit that it has kept, also during an earlier boot. With --report-later, it leaves that to the next call.
"""

import hashlib
import itertools
import os
import sys


def digest(content):
    return hashlib.sha256(content).hexdigest()


def read(path):
    """The content of a file, or nothing if it does not exist."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except FileNotFoundError:
        return b""


def flush(path):
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def append(path, lines):
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "w") as file:
        file.writelines(lines)
    flush(path)


def keep_copy(path):
    """Copies a file to FILE.edited, or else to FILE.edited.2 and so on, with its mode and owner. Returns the name of the copy."""
    content, status = read(path), os.stat(path)
    names = (f"{path}.edited" + (f".{number}" if number > 1 else "") for number in itertools.count(1))
    # An interrupted command may have made this copy already.
    copy = next(name for name in names if not os.path.lexists(name) or read(name) == content)
    partial = f"{path}.partial-copy"
    with open(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(content)
    os.chown(partial, status.st_uid, status.st_gid)
    os.chmod(partial, status.st_mode)
    flush(partial)
    os.rename(partial, copy)
    flush(os.path.dirname(copy))
    return copy


class Record:
    """The versions of the files that ktcw-vm has written on this node."""

    def __init__(self, directory="/var/lib/ktcw"):
        self.file = f"{directory}/written-files"
        self.unreported = f"{directory}/kept-files"
        self.versions = {}
        for line in read(self.file).decode().splitlines():
            version, _, path = line.partition("  ")
            self.versions.setdefault(path, []).append(version)

    def is_edited(self, path):
        # Before the first record, all files are those of the VM image. An empty file has nothing to lose.
        content = read(path)
        return bool(self.versions and content) and digest(content) not in self.versions.get(path, [])

    def is_latest(self, path, version):
        return self.versions.get(path, [])[-1:] == [version]

    def keep_edits(self, new_versions):
        """Copies the edited ones among the files that are about to change. `new_versions` has their digests, by path."""
        for path, version in new_versions.items():
            if self.is_edited(path) and digest(read(path)) != version:
                append(self.unreported, [f"{path}\t{keep_copy(path)}\n"])

    def add(self, new_versions):
        append(self.file, [f"{version}  {path}\n" for path, version in new_versions.items()])

    def report(self):
        print(*dict.fromkeys(read(self.unreported).decode().splitlines(keepends=True)), sep="", end="", flush=True)
        if os.path.exists(self.unreported):
            os.remove(self.unreported)


if __name__ == "__main__":
    record = Record(*(argument for argument in sys.argv[1:] if argument != "--report-later"))
    planned = {path: version for version, path in (line.split("  ", 1) for line in sys.stdin.read().splitlines())}
    record.keep_edits(planned)
    # Before the files are written, so that an interruption cannot make one of them look edited.
    record.add(planned)
    if "--report-later" not in sys.argv:
        record.report()
