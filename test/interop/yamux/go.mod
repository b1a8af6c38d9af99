module isthmus-yamux

go 1.27

require github.com/hashicorp/yamux v0.1.2
