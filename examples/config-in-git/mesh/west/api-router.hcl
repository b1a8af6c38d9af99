Kind   = "service-router"
Name   = "api"
Routes = [{ Match { HTTP { PathPrefix = "/reports" } } Destination { RequestTimeout = "60s" } }]
