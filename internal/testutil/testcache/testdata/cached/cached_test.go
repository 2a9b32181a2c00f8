package cached

import "testing"

func TestNothing(*testing.T) {}
