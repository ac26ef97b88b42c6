"""Makes gRPC run on gevent. Import this module before anything imports gRPC."""

import os

# With fork support, gRPC restarts its poller in a forked child on a closed file descriptor, which
# crashes the child before exec (grpc/grpc#43055; 29 of 150 tries). Children here only exec.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "false"

from grpc.experimental import gevent as grpc_gevent

grpc_gevent.init_gevent()
