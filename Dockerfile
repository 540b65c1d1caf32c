# One image with all commands. A service keeps its data in /data, and needs nothing else to write to:
#   docker build --tag patterns .
#   docker run --read-only --publish 127.0.0.1:8090:8090 --volume short-urls:/data patterns \
#     url-shortener serve --listen 0.0.0.0:8090 --data /data --tokens none

FROM rust:1.100.1-trixie AS build
WORKDIR /source
COPY . .
RUN cargo build --profile dist --locked --package patterns --features kafka-tls,postgres-tls,redis-tls,scylla-tls \
    && strip --strip-debug target/dist/patterns \
    && mkdir /data

# Has glibc, OpenSSL, certificates and time zones, but no shell.
FROM gcr.io/distroless/cc-debian13:nonroot
COPY --from=build /source/target/dist/patterns /usr/local/bin/patterns
COPY --from=build --chown=65532:65532 /data /data
USER 65532:65532
WORKDIR /data
EXPOSE 8090
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["patterns", "health"]
ENTRYPOINT ["patterns"]
