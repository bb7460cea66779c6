# The image of a node. It runs as an unprivileged user and adds only the binary, its licenses and CA certificates to Debian.
#
#   docker build -f deploy/Dockerfile -t forebay .
#
# For production, add `--build-arg PGO=true` (see deploy/README.md). Each deploy/ca/*.pem is copied to /etc/forebay/.

FROM rust:1-bookworm AS source
RUN apt-get update && apt-get install --yes --no-install-recommends python3
WORKDIR /source
COPY . .
RUN deploy/packages/licenses /licenses && cp LICENSE deploy/packages/debian/copyright /licenses/

# `--build-context build=DIR` replaces this stage with the ready binary DIR/source/forebay.
FROM source AS build
ARG PGO=false
RUN case "$PGO" in \
        true) benches/pgo/build dist --features cloudmap && mv target/pgo/dist/forebay . ;; \
        false) cargo build --locked --profile dist --features cloudmap --bin forebay && mv target/dist/forebay . ;; \
        *) echo "PGO is '$PGO': write true or false" >&2 && exit 1 ;; \
    esac

# A download can leave an error page, or a file that only its owner may read.
FROM debian:bookworm-slim AS bundles
COPY deploy/ca /ca
RUN mkdir /bundles && for file in /ca/*.pem; do \
        [ -e "$file" ] || continue; \
        grep -q 'BEGIN CERTIFICATE' "$file" && ! grep -q 'PRIVATE KEY' "$file" \
            || { echo "deploy$file must have certificates in PEM, and no private key" >&2; exit 1; }; \
        install --mode 0644 "$file" /bundles/; \
    done

FROM debian:bookworm-slim
RUN groupadd --gid 6379 forebay \
    && useradd --uid 6379 --gid 6379 --home-dir /var/lib/forebay --no-create-home --shell /usr/sbin/nologin forebay \
    && install --directory --owner forebay --group forebay --mode 0700 /var/lib/forebay
COPY --from=build /source/forebay /usr/local/bin/forebay
COPY --from=source /licenses /usr/local/share/doc/forebay
# CA certificates, by which the node verifies the servers of AWS.
COPY --from=source /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=bundles /bundles /etc/forebay
USER forebay
WORKDIR /var/lib/forebay
# A new volume of Docker or Fargate at this path gets the owner of this directory. So the node can write to it, and the
# root file system can be read-only.
VOLUME /var/lib/forebay
# The node listens on all interfaces of the container. So it starts only with a password (FOREBAY_REQUIREPASS), with client
# certificates (FOREBAY_TLS_CA), or with FOREBAY_INSECURE=true. A cluster also needs FOREBAY_CLUSTER_SECRET,
# for ports 8001 and 7000.
ENV FOREBAY_BIND=0.0.0.0 \
    FOREBAY_DATA_DIR=/var/lib/forebay \
    FOREBAY_LOG_FORMAT=json
EXPOSE 6379 6380 9999 2112 8001 7000
# The node drains on SIGTERM. deploy/README.md says how long that may take.
STOPSIGNAL SIGTERM
ENTRYPOINT ["forebay"]
CMD ["node"]
