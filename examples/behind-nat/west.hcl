# West is behind NAT. Nothing in its configuration says so.
datacenter = "west"
bind_addr  = "10.2.0.10"

services {
  name = "api"
  port = 9090
  connect { sidecar_service { proxy { upstreams { destination_name = "api", destination_peer = "east", local_bind_port = 9191 } } } }
}

config_entries {
  bootstrap { Kind = "service-defaults", Name = "api", Protocol = "http" }
  bootstrap { Kind = "exported-services", Name = "default", Services { Name = "api", Consumers { Peer = "east" } } }
  bootstrap { Kind = "service-intentions", Name = "api", Sources { Name = "api", Peer = "east", Action = "allow" } }
}

# No ACLs and no HTTPS, to keep this example short. A real cluster should stay secure (docs/tls.md).
secure = false
