# East has one open port, that of its mesh gateway. The peering comes in there, too.
datacenter = "east"
bind_addr  = "198.51.100.10"

services {
  name = "api"
  port = 9090
  connect { sidecar_service { proxy { upstreams { destination_name = "api", destination_peer = "west", local_bind_port = 9191 } } } }
}

config_entries {
  bootstrap { Kind = "mesh", Peering { PeerThroughMeshGateways = true } }
  bootstrap { Kind = "service-defaults", Name = "api", Protocol = "http" }
  bootstrap { Kind = "exported-services", Name = "default", Services { Name = "api", Consumers { Peer = "west" } } }
  bootstrap { Kind = "service-intentions", Name = "api", Sources { Name = "api", Peer = "west", Action = "allow" } }
}

# No ACLs and no HTTPS, to keep this example short. A real cluster should stay secure (docs/tls.md).
secure = false
