module file-servers

go 1.27
