package porttest

import (
	"errors"
	"net"
	"syscall"
	"testing"
)

func TestRefusing_ReservesPortUntilListen(t *testing.T) {
	p := Refusing(t)
	if _, err := net.Dial("tcp", p.Address()); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Fatalf("Dial = %v, want ECONNREFUSED", err)
	}
	if l, err := net.Listen("tcp", p.Address()); !errors.Is(err, syscall.EADDRINUSE) {
		t.Fatalf("Listen = %v, %v; want EADDRINUSE", l, err)
	}
	l := p.Listen(t)
	defer l.Close()
	if l.Addr().String() != p.Address() {
		t.Errorf("listens at %s, want %s", l.Addr(), p.Address())
	}
	c, err := net.Dial("tcp", p.Address())
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}

func TestFree_ReturnsUniqueReusablePorts(t *testing.T) {
	given := map[string]bool{}
	for range 200 {
		at := Free(t)
		if given[at] {
			t.Fatalf("%s was returned twice", at)
		}
		given[at] = true
	}
	at := Free(t)
	for range 3 {
		l, err := net.Listen("tcp", at)
		if err != nil {
			t.Fatal(err)
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
