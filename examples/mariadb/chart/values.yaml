# 1 flushes the log at each commit, and 2 once a second.
flushLogAtCommit: 1
