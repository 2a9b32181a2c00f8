package notify

import "testing"

func closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func TestBroadcast_WakesOnlyCurrentWaiters(t *testing.T) {
	var b Broadcast
	b.Notify()
	for range 2 {
		first, second := b.Wait(), b.Wait()
		if closed(first) || closed(second) {
			t.Fatal("an earlier Notify woke a waiter")
		}
		b.Notify()
		if !closed(first) || !closed(second) {
			t.Fatal("Notify did not wake every waiter")
		}
	}
}
