package clustertest

import (
	"errors"
	"fmt"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

// Database is a cluster's PostgreSQL server and, with [Config.Faults], its synchronous standby.
type Database struct {
	// URL lists all servers. Clients connect to the one that is the primary.
	URL string

	mu               sync.Mutex
	primary, standby *postgrestest.Server
}

func startDatabase(withStandby bool) (*Database, error) {
	settings := []string{"shared_buffers=128MB"}
	if withStandby {
		settings = append(settings, "synchronous_standby_names=*", "wal_keep_size=256MB")
	}
	primary, err := postgrestest.New(settings...)
	if err != nil {
		return nil, err
	}
	d := &Database{URL: primary.URL, primary: primary}
	if !withStandby {
		return d, nil
	}
	if d.standby, err = primary.NewStandby(); err != nil {
		return nil, errors.Join(err, primary.Remove())
	}
	d.URL = fmt.Sprintf("postgres://postgres@/postgres?host=%s,%s&port=5432&sslmode=disable", primary.Dir, d.standby.Dir)
	return d, nil
}

// FailOver crashes the primary, calls whileDown, and promotes the standby. It then discards the old
// primary's data and rebuilds it as the new standby, for which commits wait.
func (d *Database) FailOver(whileDown func()) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.standby == nil {
		return errors.New("the database has no standby")
	}
	if err := d.primary.Crash(); err != nil {
		return err
	}
	whileDown()
	if err := d.standby.Promote(); err != nil {
		return err
	}
	d.primary, d.standby = d.standby, d.primary
	return d.standby.Follow(d.primary)
}

// Restart crashes the primary, calls whileDown, and starts it again.
func (d *Database) Restart(whileDown func()) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.primary.Crash(); err != nil {
		return err
	}
	whileDown()
	return d.primary.Start()
}

func (d *Database) pids() (all []int) {
	d.forEachServer(func(s *postgrestest.Server) {
		pids, _ := s.PIDs() // fails only without /proc
		all = append(all, pids...)
	})
	return all
}

func (d *Database) remove() {
	d.forEachServer(func(s *postgrestest.Server) { _ = s.Remove() })
}

func (d *Database) forEachServer(f func(*postgrestest.Server)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f(d.primary)
	if d.standby != nil {
		f(d.standby)
	}
}
