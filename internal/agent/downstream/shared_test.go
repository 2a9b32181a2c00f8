package downstream

import "testing"

func TestShared_KeepsValueWhileItHasUsers(t *testing.T) {
	var s Shared[string, int]
	first := s.Acquire("a", 2)
	if s.Acquire("a", 2) != first || s.Acquire("b", 2) == first {
		t.Error("each key must have its own value")
	}
	if s.Acquire("a", 2) != nil {
		t.Error("a third user exceeded the limit of two")
	}
	if s.Release("a"); s.Acquire("a", 0) != first {
		t.Error("the value was dropped while it had a user")
	}
	s.Release("a")
	if s.Release("a"); s.Acquire("a", 0) == first {
		t.Error("the value outlived its last user")
	}
}
