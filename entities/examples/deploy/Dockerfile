# In the root of the repository: docker build -f entities/examples/deploy/Dockerfile -t ordu-shop:0.1.0 .
FROM rust:1-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked -p ordu-console --example service

FROM debian:bookworm-slim
# The health check of compose.yaml needs curl.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends curl \
    && rm -rf /var/lib/apt/lists/* \
    && install -d -o 10001 -g 10001 /data
COPY --from=build /source/target/release/examples/service /usr/local/bin/ordu-shop
USER 10001:10001
EXPOSE 4000 8080
# Without a shell in between, the program receives SIGTERM.
ENTRYPOINT ["/usr/local/bin/ordu-shop"]
