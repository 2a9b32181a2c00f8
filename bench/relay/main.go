// Command relay copies bytes between clients and a backend without parsing them, as a baseline for
// the network cost of a Go proxy. It opens one backend connection per client and assumes that each
// read returns a whole message.
package main

import (
	"log"
	"net"
	"os"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: relay LISTEN BACKEND")
	}
	l, err := net.Listen("tcp", os.Args[1])
	if err != nil {
		log.Fatalf("cannot listen: %v", err)
	}
	for {
		client, err := l.Accept()
		if err != nil {
			log.Fatalf("cannot accept: %v", err)
		}
		go serve(client, os.Args[2])
	}
}

// serve relays until the first error, normally a client disconnect.
func serve(client net.Conn, address string) {
	defer client.Close()
	backend, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	defer backend.Close()
	buf := make([]byte, 8<<10)
	for {
		for _, pair := range [2][2]net.Conn{{client, backend}, {backend, client}} {
			n, err := pair[0].Read(buf)
			if err != nil {
				return
			}
			if _, err := pair[1].Write(buf[:n]); err != nil {
				return
			}
		}
	}
}
