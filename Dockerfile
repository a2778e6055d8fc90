# docker build -t raftkv .
# The base image can be any Debian with Python 3.15, its header files and its venv module, for example if no registry is reachable:
#   docker build -t raftkv --build-arg BASE_IMAGE=my-debian-with-python .
# Other systems must also include a C compiler, or use plain Python: --build-arg RAFTKV_PURE=1.
# With musl, they need Rust too, or do without encrypted backups: --build-arg RAFTKV_AGE=0.
ARG BASE_IMAGE=python:3.15-slim

FROM ${BASE_IMAGE} AS build
ARG RAFTKV_PURE=
ARG RAFTKV_AGE=1
RUN [ "$RAFTKV_PURE" = 1 ] || ! command -v apt-get || { apt-get update \
 && apt-get install --yes --no-install-recommends gcc libc6-dev; }
WORKDIR /src
COPY requirements/age.lock requirements/build.lock requirements/run.lock requirements/
# One pip fills both environments. Only the second needs bytecode, because containers may be read-only.
RUN python3 -m venv /opt/build \
 && /opt/build/bin/python -m pip install --no-cache-dir --no-compile --require-hashes -r requirements/build.lock \
 && python3 -m venv --without-pip /opt/raftkv \
 && /opt/build/bin/python -m pip --python /opt/raftkv install --no-cache-dir --require-hashes -r requirements/run.lock \
    $([ "$RAFTKV_AGE" = 0 ] || echo -r requirements/age.lock)
COPY . ./
RUN /opt/build/bin/python -m pip wheel --verbose --no-cache-dir --no-deps --no-build-isolation . \
 && /opt/build/bin/python -m pip --python /opt/raftkv install --no-cache-dir --no-deps raftkv-*.whl \
 && /opt/build/bin/python -m pip --python /opt/raftkv uninstall --yes setuptools wheel \
 && { [ "$RAFTKV_PURE" = 1 ] || /opt/raftkv/bin/raftkv --version | grep compiled; }

FROM ${BASE_IMAGE}
COPY --from=build /opt/raftkv /opt/raftkv
# Manifests for etcd's image work with this one: it has the same commands, and runs as root, because volumes and the
# private keys of a Kubernetes cluster belong to root. To run as another user, choose one, as docker-compose.yml does.
# Docker gives a new volume on /data the owner of this directory.
RUN ln -s /opt/raftkv/bin/raftkv /opt/raftkv/bin/raftctl /usr/local/bin/ \
 && ln -s /opt/raftkv/bin/raftkv /usr/local/bin/etcd \
 && ln -s /opt/raftkv/bin/raftctl /usr/local/bin/etcdctl \
 && ln -s /opt/raftkv/bin/raftctl /usr/local/bin/etcdutl \
 && install -d -o 2379 -g 2379 -m 0700 /data /backup
# The official Python images have no bytecode for the standard library, and a read-only container cannot keep any.
# Importing the modules once saves half a second at each start.
RUN env -u PYTHONDONTWRITEBYTECODE /opt/raftkv/bin/python -c 'import raftkv.main, raftkv.serve, prometheus_client, uvloop' \
 && env -u PYTHONDONTWRITEBYTECODE raftctl endpoint health --help > /dev/null
# Flags and variables take precedence over this file. As in etcd's image, the ports are local unless they name others.
RUN printf '%s\n' \
    'data-dir: /data' \
    > /etc/raftkv.yaml
WORKDIR /data
VOLUME /data
EXPOSE 2379 2380
HEALTHCHECK --interval=10s --timeout=6s --start-period=10s CMD ["raftctl", "endpoint", "health"]
CMD ["raftkv"]
