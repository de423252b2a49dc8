"""Hides the real jsonschema from cloud-init during the boot.

Without jsonschema, cloud-init skips the validation of its configuration, which ktcw-vm generates.
`cloud-init schema` does not see this file, so users can still validate the configuration by hand.
"""

raise ImportError("not imported at boot")
