# Build from the repository root: docker build -f examples/kubernetes/Dockerfile -t notes:0.1 .
FROM rust:1-trixie AS build
COPY . /src
RUN cargo install --locked --profile production --root /out --path /src/quicraft --example notes
RUN cargo install --locked --root /out --path /src/admin

FROM debian:trixie-slim
# The preStop hook and the operator use the `quicraft` command.
COPY --from=build /out/bin/notes /out/bin/quicraft /usr/local/bin/
USER 10001:10001
ENTRYPOINT ["notes"]
