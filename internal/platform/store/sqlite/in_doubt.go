package sqlite

import "github.com/fairlead-platform/fairlead/internal/platform/store/queue"

// maxInDoubt limits the number of in-doubt apply IDs. If an evicted ID is retried while the disk is
// failing, the resulting "nothing was written" error is true only of the retry.
const maxInDoubt = 4096

// inDoubtSet holds the apply IDs that returned store.ErrUnknown and have not been looked up since.
type inDoubtSet map[string]bool

func (s *Store) markInDoubt(id string) {
	for other := range s.inDoubt {
		if len(s.inDoubt) < maxInDoubt {
			break
		}
		delete(s.inDoubt, other)
	}
	s.inDoubt[id] = true
}

// trackAbandoned marks as in doubt the requests that may have been committed after their callers
// stopped waiting.
func (s *Store) trackAbandoned(batch []*queue.Request) {
	for _, r := range batch {
		if r.InDoubt() {
			s.markInDoubt(r.Apply.ID)
		}
	}
}
