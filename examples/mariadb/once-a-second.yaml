flushLogAtCommit: 2
