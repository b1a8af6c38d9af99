# Apps call many partners by name, at any port, in the network namespace of `up --dns`. See docs/containers.md.
services:
  # This container owns the namespace, and maintains its firewall rule, routes and /etc/hosts. It opens no port.
  names:
    image: localhost/isthmus
    command: keep-names /data/.isthmus/host
    restart: unless-stopped
    user: '0'
    cap_drop: [ALL]
    cap_add: [NET_ADMIN, DAC_READ_SEARCH]
    volumes: ['acme:/data:ro']
    healthcheck: { test: [CMD, grep, -q, isthmus, /etc/hosts], interval: 5s }
  acme:
    image: localhost/isthmus
    command: up --foreground --name acme --dns
    environment: { ISTHMUS_NAMES_KEEPER: external }
    restart: unless-stopped
    cap_drop: [ALL]
    volumes: ['acme:/data']
    network_mode: service:names
    depends_on: [names]
  web:
    image: localhost/isthmus
    entrypoint: [sleep, infinity]
    init: true
    # The firewall rule lets only the sidecars' user, 65534, accept the calls. So an app must have another user.
    user: '1000'
    network_mode: service:names
    # Until /etc/hosts has the names, the app would resolve an imported host by public DNS.
    depends_on: { names: { condition: service_healthy } }
  # This container may not call the partners.
  other:
    image: localhost/isthmus
    entrypoint: [sleep, infinity]
    init: true

volumes: { acme: {} }
