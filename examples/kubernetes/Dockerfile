# Build from the repository root: docker build -f examples/kubernetes/Dockerfile -t kv:0.1 .
FROM rust:1-trixie AS build
COPY . /src
RUN RUSTFLAGS='--cfg without_drills' cargo install --locked --root /out --path /src/examples --bin kv
RUN cargo install --locked --root /out --path /src/admin

FROM debian:trixie-slim
# The preStop hook uses the `quicraft` command to drain the node.
COPY --from=build /out/bin/kv /out/bin/quicraft /usr/local/bin/
USER 10001:10001
ENTRYPOINT ["kv"]
