# Build from the repository root: docker build -f examples/kubernetes/Dockerfile -t kv:0.1 .
FROM rust:1-trixie AS build
COPY . /src
RUN RUSTFLAGS='--cfg without_drills' cargo install --locked --root /out --path /src/examples --bin kv

FROM debian:trixie-slim
# The preStop hook uses curl to drain the node. It is also useful for admin requests.
RUN apt-get update && apt-get install -y --no-install-recommends curl && rm -rf /var/lib/apt/lists/*
COPY --from=build /out/bin/kv /usr/local/bin/kv
USER 10001:10001
ENTRYPOINT ["kv"]
