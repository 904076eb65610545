# syntax=docker/dockerfile:1.7
# Both images from one build, tagged as the chart's appVersion; `make images` builds them without Docker:
#   docker build -f deploy/Dockerfile --target operator -t slotmesh/slotmesh-operator:VERSION .
#   docker build -f deploy/Dockerfile --target agent    -t slotmesh/slotmesh-agent:VERSION .

FROM rust:1.95.0-bookworm AS build
WORKDIR /source
COPY Cargo.toml Cargo.lock ./
# Every member of the workspace, or Cargo refuses its manifest.
COPY api api
COPY clients/rust clients/rust
COPY map map
COPY mesh mesh
COPY planner planner
COPY transport transport
COPY watch watch
COPY agent agent
COPY router router
COPY operator operator
COPY cli cli
COPY report report
COPY sim sim
COPY e2e e2e
# Registry and target stay in the builder's cache, so that a change compiles only what it touches.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target cargo build --release --locked -p slotmesh-agent -p slotmesh-router -p slotmesh-operator && mkdir /out && strip -o /out/slotmesh-agent target/release/slotmesh-agent && strip -o /out/slotmesh-router target/release/slotmesh-router && strip -o /out/slotmesh-operator target/release/slotmesh-operator

# The C library and nothing else: no shell, no package manager. The same Debian as above.
FROM gcr.io/distroless/cc-debian12:nonroot AS agent
COPY --from=build /out/slotmesh-agent /slotmesh-agent
COPY --from=build /out/slotmesh-router /slotmesh-router
USER 65532:65532
ENTRYPOINT ["/slotmesh-agent"]

FROM gcr.io/distroless/cc-debian12:nonroot AS operator
COPY --from=build /out/slotmesh-operator /slotmesh-operator
USER 65532:65532
ENTRYPOINT ["/slotmesh-operator"]
