# One cluster with a container for each process. See docs/containers.md.
services:
  server:
    image: localhost/isthmus
    command: agent --secure --datacenter vendor --node server --client 0.0.0.0 --data-dir /data/server
    volumes: ['server:/data']
  gateway:
    image: localhost/isthmus
    command: gateway --join /gateway.enrol --address 0.0.0.0:8443 --wan-address gateway:8443
    volumes: ['gateway:/data', './gateway.enrol:/gateway.enrol:ro,z']
  api:
    image: localhost/isthmus
    entrypoint: [node, -e, "http.createServer((_, response) => response.end('hello from api')).listen(8080)"]
    init: true
    networks: [app]
  sidecar:
    image: localhost/isthmus
    command: sidecar --join /api.enrol --service /api.hcl
    networks: [default, app]
    volumes: ['sidecar:/data', './api.enrol:/api.enrol:ro,z', './api.hcl:/api.hcl:ro,z']

  # A partner to try it with.
  acme:
    image: localhost/isthmus
    command: up --foreground --name acme
    volumes: ['acme:/data']

volumes: { server: {}, gateway: {}, sidecar: {}, acme: {} }
networks: { default: {}, app: {} }
