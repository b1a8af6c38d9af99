Kind               = "sameness-group"
Name               = "shop"
DefaultForFailover = true
IncludeLocal       = true
Members            = [{ Peer = "east" }, { Peer = "west" }, { Peer = "north" }]
