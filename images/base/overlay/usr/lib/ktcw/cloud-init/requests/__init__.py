"""Delays the import of the real `requests` until cloud-init makes a request.

A node reads its configuration from a disk, so this usually never happens. Before its first request,
cloud-init uses only `Response` (in type annotations) and the module `exceptions`.
"""

import importlib
import sys

from requests import exceptions

_HERE = __path__[0]


class Response:
    """For annotations only; real responses come from the real module."""


def __getattr__(name):
    if name.startswith("__"):
        raise AttributeError(name)
    return getattr(_real(), name)


def _real():
    """Imports the real module in place of this one, and returns it."""
    ours = {key: sys.modules.pop(key) for key in ("requests", "requests.exceptions")}
    path = sys.path[:]
    sys.path[:] = [entry for entry in path if not _HERE.startswith(entry + "/")]
    try:
        real = importlib.import_module("requests")
    except BaseException:
        sys.modules.update(ours)
        raise
    finally:
        sys.path[:] = path
    # Code that has already imported the stubs now finds the real classes in them.
    vars(exceptions).update(vars(real.exceptions))
    globals().update({key: value for key, value in vars(real).items() if not key.startswith("__")})
    return real
