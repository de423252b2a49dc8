#!/bin/sh
# Starts PostgreSQL: db-0 is the primary, and db-1 is its synchronous standby.
set -eu
export PGDATA=/data/postgres
if [ ! -d "$PGDATA" ]; then
  rm -rf /data/new
  if [ "$(hostname)" = db-0 ]; then
    initdb --auth=trust --no-locale --wal-segsize=1 /data/new
    printf 'host %s all all trust\n' all replication >>/data/new/pg_hba.conf
    echo 'CREATE TABLE orders (id int PRIMARY KEY)' | postgres --single -D /data/new postgres
  else
    pg_basebackup --host=db-0.db --checkpoint=fast --write-recovery-conf --pgdata=/data/new
  fi
  # Nothing else flushes the lines in pg_hba.conf, and without them nobody could log in after a power failure.
  sync --file-system /data/new
  mv /data/new "$PGDATA"
  sync /data
fi
# After a power failure the file is still there, and may be empty.
rm -f "$PGDATA/postmaster.pid"
exec postgres -c listen_addresses='*' -c synchronous_standby_names='*' -c wal_keep_size=64MB -c shared_buffers=16MB -c jit=off \
  -c wal_receiver_timeout=5s -c wal_sender_timeout=5s -c wal_retrieve_retry_interval=1s -c unix_socket_directories=/tmp
