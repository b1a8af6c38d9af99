# Two companies on one machine. Only their isthmus containers have a network in common. See docs/containers.md.
services:
  vendor:
    image: localhost/isthmus
    command: up --foreground --name vendor --public vendor:8443
    # On a real host, give --public the host's DNS name, and add: ports: ['8443:8443']
    restart: unless-stopped
    volumes: ['vendor:/data']
    networks: [vendor, internet]
  api:
    image: localhost/isthmus
    entrypoint: [node, -e, "http.createServer((_, response) => response.end('hello from api')).listen(8080)"]
    init: true
    networks: [vendor]

  acme:
    image: localhost/isthmus
    command: up --foreground --name acme
    restart: unless-stopped
    volumes: ['acme:/data']
    networks: [acme, internet]
  web:
    image: localhost/isthmus
    entrypoint: [sleep, infinity]
    init: true
    networks: [acme]

volumes: { vendor: {}, acme: {} }
networks: { vendor: {}, acme: {}, internet: {} }
