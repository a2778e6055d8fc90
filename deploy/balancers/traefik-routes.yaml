# Traefik 3.7 at 10.0.0.9, in front of three members without TLS. Start it with:
#   traefik --providers.file.filename=traefik-routes.yaml --entryPoints.raftkv.address=10.0.0.9:2379 --entryPoints.raftkv.transport.respondingTimeouts.readTimeout=0
#
# Behind Traefik, etcd's Go client does not notice when the member that serves its watch restarts, also if the members run etcd.
# With Traefik's defaults, the watch then receives no events for up to 60 seconds. With readTimeout=0, the gap is longer.
http:
  routers:
    raftkv: {rule: "PathPrefix(`/`)", service: raftkv}
  services:
    raftkv:
      loadBalancer:
        healthCheck: {path: /readyz, scheme: http, interval: 1s}
        servers:
          - url: h2c://10.0.0.1:2379
          - url: h2c://10.0.0.2:2379
          - url: h2c://10.0.0.3:2379
