module guest-clients

go 1.27
