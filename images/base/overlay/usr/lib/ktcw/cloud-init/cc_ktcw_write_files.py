"""A module for cloud-init: write_files, but without losing what somebody has edited.

cloud-init writes all files again when a node boots with a changed seed. That may be long after the command that changed the seed.
"""

import os

from cloudinit.config import cc_write_files

from edited_files import Record, digest, read

meta = {**cc_write_files.meta, "id": "cc_ktcw_write_files"}

# Only the node knows which keys etcd's data needs: the user may have rotated them, or restored a snapshot from before a rotation.
ENCRYPTION_CONFIG = "/etc/kubernetes/encryption.yaml"
APISERVER_UNIT = "/etc/containers/systemd/kube-apiserver.container"


def seed_version(entry):
    encodings = cc_write_files.canonicalize_extraction(entry.get("encoding"))
    content = cc_write_files.extract_contents(entry["content"], encodings)
    return digest(content.encode() if isinstance(content, str) else content)


def stays(record, path, version):
    """Whether the file remains as it is. An edit remains until the seed has something new for that file."""
    if path == ENCRYPTION_CONFIG and record.versions and read(path):
        return True
    # With our unit, the API server could not read what it has encrypted with the keys of another file. ktcw-vm reports that edit.
    if path == APISERVER_UNIT and record.is_edited(path) and f"={ENCRYPTION_CONFIG} ".encode() not in read(path):
        return True
    return record.is_latest(path, version) and (record.is_edited(path) or digest(read(path)) == version)


def handle(name, cfg, cloud, args):
    record = Record()
    versions = {entry["path"]: seed_version(entry) for entry in cfg["write_files"]}
    versions = {path: version for path, version in versions.items() if not stays(record, path, version)}
    record.keep_edits(versions)
    cc_write_files.handle(name, {"write_files": [entry for entry in cfg["write_files"] if entry["path"] in versions]}, cloud, args)
    # The record must not reach the disk before the files. No pod runs yet, so this flushes no volume.
    os.sync()
    record.add(versions)
