"""Empty until the real `requests` is imported, because it cannot raise an exception before that."""
