# An app calls one partner as http://api.vendor.example, without privileges. See docs/containers.md.
services:
  acme:
    image: localhost/isthmus
    command: up --foreground --name acme
    restart: unless-stopped
    cap_drop: [ALL]
    # Allows ports below 1024 in this container only. Docker sets it by default, and Podman does not.
    sysctls: [net.ipv4.ip_unprivileged_port_start=0]
    volumes: ['acme:/data']
    # Add no other network: its containers could call the partner too.
    networks:
      callers:
        # The alias must differ from the name of the partner's gateway, or this container would dial itself.
        aliases: [api.vendor.example]
  web:
    image: localhost/isthmus
    entrypoint: [sleep, infinity]
    init: true
    networks: [callers, default]
  # This container may not call the partner.
  other:
    image: localhost/isthmus
    entrypoint: [sleep, infinity]
    init: true

volumes: { acme: {} }
# Docker isolates networks from each other. Podman does so only between networks that have this option.
networks:
  callers: { driver_opts: { isolate: 'true' } }
  default: { driver_opts: { isolate: 'true' } }
