# An app with its sidecar, and three gateways. Envoy runs by raw_exec, because the test has no Docker.
variable "envoy" {}
variable "node" {}
variable "app" {}

locals {
  envoy_args = ["-c", "$${NOMAD_SECRETS_DIR}/envoy_bootstrap.json", "-l", "warn", "--concurrency", "1", "--disable-hot-restart"]
  # The socket of the agent is at alloc/tmp/, as seen from the directory above that of a task.
  args = concat(["-c", "cd .. && exec \"$@\"", "sh", var.envoy], local.envoy_args)
}

job "shop" {
  # Without a deployment, the job can be scaled at once.
  update {
    max_parallel = 0
  }

  group "web" {
    network {
      mode = "bridge"
    }
    service {
      name = "web"
      port = "8080"
      tags = ["v1"]
      check {
        type     = "http"
        path     = "/health"
        expose   = true
        interval = "1s"
        timeout  = "10s"
      }
      connect {
        sidecar_service {
          proxy {
            upstreams {
              destination_name = "api-west"
              destination_type = "service"
              local_bind_port  = 5000
            }
            upstreams {
              destination_name = "db"
              destination_type = "service"
              local_bind_port  = 5001
            }
          }
        }
        sidecar_task {
          driver = "raw_exec"
          config {
            command = "/bin/sh"
            args    = local.args
          }
        }
      }
    }
    task "app" {
      driver = "raw_exec"
      config {
        command = var.node
        args    = [var.app, "web", "127.0.0.1", "8080"]
      }
    }
  }

  group "mesh" {
    network {
      mode = "bridge"
      port "wan" {}
    }
    service {
      name = "wan-gateway"
      port = "wan"
      connect {
        gateway {
          mesh {}
        }
        sidecar_task {
          driver = "raw_exec"
          config {
            command = "/bin/sh"
            args    = local.args
          }
        }
      }
    }
  }

  group "egress" {
    network {
      mode = "bridge"
    }
    service {
      name = "egress"
      connect {
        gateway {
          terminating {
            service {
              name = "db"
            }
          }
        }
        sidecar_task {
          driver = "raw_exec"
          config {
            command = "/bin/sh"
            args    = local.args
          }
        }
      }
    }
  }

  group "ingress" {
    network {
      mode = "bridge"
      port "http" {
        static = 8000
        to     = 8000
      }
    }
    service {
      name = "ingress"
      port = "8000"
      connect {
        gateway {
          ingress {
            listener {
              port     = 8000
              protocol = "http"
              service {
                name  = "web"
                hosts = ["*"]
              }
            }
          }
        }
        sidecar_task {
          driver = "raw_exec"
          config {
            command = "/bin/sh"
            args    = local.args
          }
        }
      }
    }
  }
}
