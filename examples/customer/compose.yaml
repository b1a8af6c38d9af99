# Put the vendor's invitation beside this file as acme.invite. The other containers reach the vendor's API at http://isthmus:8080.
services:
  isthmus:
    image: localhost/isthmus
    command: up --foreground --name acme --accept /setup/acme.invite --apply /setup/access.yaml
    restart: unless-stopped
    # The directory is mounted, because the mount of a single file would miss the changes that an editor saves. SELinux needs z.
    volumes: ['data:/data', '.:/setup:ro,z']
  hook:
    image: localhost/isthmus
    entrypoint: [node, -e, "http.createServer((_, response) => response.end('hello from hook')).listen(8080)"]
    init: true

volumes: { data: {} }
