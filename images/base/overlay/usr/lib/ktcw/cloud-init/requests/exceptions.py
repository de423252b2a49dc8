"""Empty until the real `requests` is imported. None of its exceptions can be raised before then."""
