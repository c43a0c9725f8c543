# The operating system of the cluster's hosts. Kubernetes' own binaries are mounted when a host starts.
# BASE is the `python` stage of the product's Dockerfile.
ARG BASE

FROM ${BASE} AS host
RUN apt-get update \
 && apt-get install --yes --no-install-recommends busybox-static containerd etcd-server iproute2 iptables runc \
 && rm -rf /var/lib/apt/lists/*

# The sandbox container of every pod. Tests also run it where they need a shell or a small pod.
FROM scratch AS pause
COPY --from=host /usr/bin/busybox /bin/busybox
ENTRYPOINT ["/bin/busybox", "sleep", "inf"]
