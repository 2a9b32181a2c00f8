package porttest

import (
	"errors"
	"net"
	"syscall"
	"testing"
)

func TestADeadPortIsRefusedUntilSomebodyListensAndIsGivenToNobodyElse(t *testing.T) {
	p := Refusing(t)
	if _, err := net.Dial("tcp", p.Address()); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Fatalf("not refused: %v", err)
	}
	if l, err := net.Listen("tcp", p.Address()); !errors.Is(err, syscall.EADDRINUSE) {
		t.Fatalf("somebody else may listen there: %v %v", l, err)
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

func TestAFreePortIsGivenOnceAndMayBeListenedAtAgainAndAgain(t *testing.T) {
	given := map[string]bool{}
	for range 200 {
		at := Free(t)
		if given[at] {
			t.Fatalf("%s was given twice", at)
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
