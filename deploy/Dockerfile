# The node as a container image, with the client library for browsers in it. From the root of the checkout:
#   docker build --file deploy/Dockerfile --tag flotilla .
# docs/operations/docker-and-kubernetes.md says how to run the image, and how to put your own application into it.

FROM node:26-trixie-slim AS client
WORKDIR /client
COPY node/web/package.json node/web/package-lock.json node/web/.npmrc ./
RUN npm ci

FROM rust:1.100-bookworm AS build
WORKDIR /flotilla
COPY --from=client /client/node_modules/socket.io-client/dist /client
COPY --from=client /client/node_modules/@socket.io/admin-ui/ui/dist /admin-ui
ENV FLOTILLA_CLIENT_DIR=/client FLOTILLA_ADMIN_UI_DIR=/admin-ui
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/flotilla/target \
    CARGO_PROFILE_RELEASE_DEBUG=0 cargo build --release --locked --package flotilla --bin flotilla \
    && strip -o /usr/local/bin/flotilla target/release/flotilla \
    && install -D --mode=644 LICENSE /licences/LICENSE \
    && python3 deploy/notices.py > /licences/THIRD-PARTY-NOTICES

# The same release of Debian as above: the program uses the C library of the system.
# Images that users build on this one depend on its release. Debian 12 gets security updates until June 2028.
FROM debian:bookworm-slim
# The node needs the public authorities to load `auth.jwks` from an https:// address.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*
COPY --from=build /usr/local/bin/flotilla /usr/local/bin/
COPY --from=build /licences /usr/share/doc/flotilla
LABEL org.opencontainers.image.title="Flotilla" org.opencontainers.image.licenses="Apache-2.0"
# A new volume gets the owner of this directory.
RUN install --directory --owner=10001 --group=10001 /var/lib/flotilla
USER 10001:10001
ENV FLOTILLA_DATA_DIR=/var/lib/flotilla \
    FLOTILLA_LISTEN__ADDRESS=0.0.0.0:3001 \
    FLOTILLA_ADMIN__ADDRESS=0.0.0.0:4001
EXPOSE 3001 4001 5001
# The image has no HTTP client, but bash opens TCP connections.
HEALTHCHECK --interval=10s --timeout=5s --start-period=5m \
    CMD ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/${FLOTILLA_ADMIN__ADDRESS##*:}; printf 'GET /healthz HTTP/1.0\\r\\n\\r\\n' >&3; read -r status <&3; [[ $status == *' 200 '* ]]"]
ENTRYPOINT ["flotilla"]
