"""Calls a guest's URL with urllib and strict verification. Arguments: URL CA CERT KEY. Every name resolves to loopback."""
import socket
import ssl
import sys
import urllib.request

url, ca, cert, key = sys.argv[1:]
resolve = socket.getaddrinfo
socket.getaddrinfo = lambda _host, *rest: resolve("127.0.0.1", *rest)
context = ssl.create_default_context(cafile=ca)
context.verify_flags |= ssl.VERIFY_X509_STRICT
context.load_cert_chain(cert, key)
print(urllib.request.urlopen(url, context=context).read().decode())
