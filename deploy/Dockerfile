# The image for nodes, gateways, relayers and all `tallystick` commands. Build it in the
# repository's root: docker build --file deploy/Dockerfile --tag tallystick .
FROM rust:1.95-slim-bookworm AS rust

FROM python:3.11-bookworm AS build
COPY --from=rust /usr/local/rustup /usr/local/rustup
COPY --from=rust /usr/local/cargo /usr/local/cargo
ENV RUSTUP_HOME=/usr/local/rustup CARGO_HOME=/usr/local/cargo PATH=/usr/local/cargo/bin:$PATH
COPY . /source
RUN python -m venv /venv \
    && TALLYSTICK_CORE=yes /venv/bin/pip install --no-cache-dir \
        --constraint /source/constraints.txt '/source[cluster,export,postgresql,s3,tokenizers]'

FROM python:3.11-slim-bookworm
COPY --from=build /venv /venv
RUN groupadd --gid 10001 tallystick \
    && useradd --uid 10001 --gid 10001 --create-home --home-dir /data tallystick
ENV PATH=/venv/bin:$PATH
USER 10001:10001
WORKDIR /data
CMD ["tallystick", "--help"]
