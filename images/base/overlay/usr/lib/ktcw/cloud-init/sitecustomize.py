"""Makes cloud-init faster during the boot. Python imports this module at startup."""

import gc

# The process is small and short-lived.
gc.disable()

import yaml

# cloud-init parses its configuration again in every stage, by default with the parser that is written in Python.
if yaml.__with_libyaml__:
    yaml.SafeLoader = yaml.CSafeLoader
    yaml.dumper.SafeDumper = yaml.CSafeDumper
