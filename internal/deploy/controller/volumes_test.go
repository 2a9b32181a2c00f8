package controller_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestVolume_HasOneWriterOnOneHost(t *testing.T) {
	const local, network = "data", "nas:/data"
	must := func(r *fixture, err error) {
		if err != nil {
			r.t.Fatal(err)
		}
	}
	deploy := func(r *fixture, volume, release string) {
		r.write("solo", func(d *service.Desired) {
			d.Template.Command = []string{release}
			d.Template.Container = workload.Container{Image: "db"}
			d.Template.Volumes = []workload.VolumeMount{{Name: volume, Path: "/data"}}
		})
	}
	remove := func(r *fixture) {
		r.write("solo", func(d *service.Desired) { d.Deleted = true })
		time.Sleep(2 * time.Minute)
	}
	for name, tc := range map[string]struct {
		volume string
		act    func(r *fixture, c *replica)
		host   string // of the writer in the end, if there is one
	}{
		"redeploy": {local, func(r *fixture, _ *replica) { deploy(r, local, "two") }, "a"},
		"restart":  {local, func(r *fixture, _ *replica) { r.restart("solo") }, "a"},
		"rollback": {local, func(r *fixture, _ *replica) {
			deploy(r, local, "two")
			r.awaitServing(time.Minute, "solo", "solo-00002")
			_, err := r.rollback("solo", "")
			must(r, err)
		}, "a"},
		"recreate under a new leader": {local, func(r *fixture, c *replica) {
			remove(r)
			c.stop()
			r.start(options{})
			r.hosts.SetUnschedulable("a", "busy")
			deploy(r, local, "two")
			time.Sleep(time.Minute)
			r.hosts.SetUnschedulable("a", "")
		}, "a"},
		"drain":         {local, func(r *fixture, c *replica) { must(r, c.DrainHost(r.t.Context(), "a", true)) }, "a"},
		"lost host":     {local, func(r *fixture, _ *replica) { r.hosts.Crash("a") }, "a"},
		"host shutdown": {local, func(r *fixture, _ *replica) { r.hosts.StartShutdown("a") }, ""},
		"retired host": {local, func(r *fixture, c *replica) {
			r.hosts.PowerOff("a")
			time.Sleep(time.Minute)
			must(r, c.RetireHost(r.t.Context(), "a"))
		}, ""},
		"drain with network storage": {network, func(r *fixture, c *replica) { must(r, c.DrainHost(r.t.Context(), "a", true)) }, "b"},
		"recreate with network storage and a lost host": {network, func(r *fixture, c *replica) {
			r.hosts.Crash("a")
			remove(r)
			c.stop()
			r.hosts.Forget("a")
			r.start(options{})
			deploy(r, network, "two")
		}, "a"},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.hosts.SetVolumes("a", local, network)
				r.hosts.SetVolumes("b", local, network)
				r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
					return hosttest.Behaviour{ReadyAfter: time.Second, DrainFor: 8 * time.Second}
				})
				c := r.start(options{warm: time.Hour})
				deploy(r, tc.volume, "one")
				r.awaitServing(10*time.Second, "solo", "solo-00001")
				r.admit(c, "a")
				r.admit(c, "b")
				defer r.forbidOverlap(1)()
				tc.act(r, c)
				time.Sleep(3 * time.Minute)
				host := ""
				for _, i := range r.hosts.Running() {
					host += i.Host
				}
				if host != tc.host {
					t.Errorf("the writer is on %q, want %q\n%s", host, tc.host, r.dump())
				}
			})
		})
	}
}

// volumeFixture has two hosts that declare a local and a network volume.
type volumeFixture struct {
	*fixture
	leader     *replica
	backup     *memory.Backend
	backupTime string // a ULID
}

const localVolume, networkVolume = "data", "nas:/data"

func withVolumes(t *testing.T, f func(*volumeFixture)) {
	withCluster(t, 1, func(base *fixture) {
		r := &volumeFixture{fixture: base, leader: base.start(options{})}
		r.within(time.Second, "the replica is the leader", r.leader.Leading)
		for _, host := range []string{"a", "b"} {
			r.hosts.SetVolumes(host, localVolume, networkVolume)
			r.admit(r.leader, host)
		}
		f(r)
	})
}

func volumeTemplate(volume string) workload.Template {
	return workload.Template{
		Command:   []string{"run"},
		Container: workload.Container{Image: "db"}, Volumes: []workload.VolumeMount{{Name: volume, Path: "/data"}},
	}
}

func (r *volumeFixture) mount(name, volume string) {
	r.write(name, func(d *service.Desired) { d.Template = volumeTemplate(volume) })
	time.Sleep(25 * time.Second)
}

// mountOnB deploys to the host that placement does not prefer.
func (r *volumeFixture) mountOnB(name, volume string) {
	r.hosts.SetUnschedulable("a", "busy")
	r.mount(name, volume)
	r.hosts.SetUnschedulable("a", "")
}

func (r *volumeFixture) remove(name string) {
	r.write(name, func(d *service.Desired) { d.Deleted = true })
	time.Sleep(time.Minute)
}

func (r *volumeFixture) saveBackup() {
	r.backup, r.backupTime = (&restoreFixture{fixture: r.fixture}).backup(), ulid.Make().String()
	time.Sleep(time.Second)
}

// restore starts a leader on the backup. The absent hosts do not connect to it.
func (r *volumeFixture) restore(absent ...string) {
	r.loadBackup()
	r.elect(absent...)
}

func (r *volumeFixture) loadBackup() {
	r.leader.stop()
	r.disk, r.store = r.backup, r.backup.Open()
	lost := service.LostPeriod{From: r.backupTime, To: ulid.Make().String()}
	r.put(store.Key{Kind: service.KindRestore.Name, Name: service.RestoreName}, 0, lost)
}

func (r *volumeFixture) elect(absent ...string) {
	r.leader.stop()
	for _, host := range absent {
		r.forgetHost(host)
	}
	r.leader = r.start(options{})
	time.Sleep(time.Minute)
}

func (r *volumeFixture) retire(host string) {
	r.hosts.PowerOff(host)
	time.Sleep(time.Minute)
	if err := r.leader.RetireHost(r.t.Context(), host); err != nil {
		r.t.Fatal(err)
	}
}

// expect checks the running instances, as a list of SERVICE@HOST.
func (r *volumeFixture) expect(want string) {
	r.t.Helper()
	var got []string
	for _, i := range r.hosts.Running() {
		got = append(got, i.Service+"@"+i.Host)
	}
	if strings.Join(got, " ") != want {
		r.t.Fatalf("running: %q, want %q\n%s", got, want, r.dump())
	}
}

// expectRevision checks that the only running instance is of the revision.
func (r *volumeFixture) expectRevision(want string) {
	r.t.Helper()
	if running := r.hosts.Running(); len(running) != 1 || running[0].Revision != want {
		r.t.Fatalf("running: %v, want %s\n%s", running, want, r.dump())
	}
}

// expectRunRefused checks that a job cannot start a worker on host a, with the code if it is not "".
func (r *volumeFixture) expectRunRefused(volume string, code saga.Code) {
	r.t.Helper()
	err := r.leader.BindVolumes(r.t.Context(), service.Revision{UID: "run", Template: volumeTemplate(volume)}, "a")
	if f, ok := errors.AsType[*saga.Failure](err); err == nil || code != "" && (!ok || f.Code != code) {
		r.t.Errorf("BindVolumes = %v, want a refusal with the code %q", err, code)
	}
}

func TestVolume_CommandWritesBesideTheInstanceOnItsHost(t *testing.T) {
	for _, volume := range []string{localVolume, networkVolume} {
		withVolumes(t, func(r *volumeFixture) {
			wantOn := func(host, release string) {
				t.Helper()
				time.Sleep(time.Minute)
				if got := r.hosts.Running(); len(got) != 1 || got[0].Host != host || got[0].Revision != release {
					t.Fatalf("%s: %v are running, want %s on host %s\n%s", volume, got, release, host, r.dump())
				}
			}
			r.mount("web", volume)
			rev := r.revision("web-00001")
			if err := r.leader.BindOneOffVolumes(r.t.Context(), rev, nil, "a"); err != nil {
				t.Errorf("%s: a command on the instance's host: %v", volume, err)
			}
			if r.leader.BindOneOffVolumes(r.t.Context(), rev, nil, "b") == nil {
				t.Errorf("%s: a command may write from another host", volume)
			}
			r.hosts.SetOneOff("a", rev.OneOffAssignment("web.run", nil, nil))
			r.restart("web")
			wantOn("a", "web-00001")
			r.deploy("web", "two")
			wantOn("a", "web-00002")
			if err := r.leader.DrainHost(r.t.Context(), "a", true); err != nil {
				t.Fatal(err)
			}
			wantOn("a", "web-00002")
			if r.hosts.SetOneOff("a", workload.Assignment{}); volume == networkVolume {
				wantOn("b", "web-00002")
			}
		})
	}
}

func TestVolume_SurvivesTheLossOfItsRecords(t *testing.T) {
	replaceWriter := func(r *volumeFixture) {
		r.mount("old", networkVolume)
		r.saveBackup()
		r.remove("old")
		r.mountOnB("new", networkVolume)
	}
	restoreMoved := func(r *volumeFixture, lateGateway bool) {
		r.mount("db", localVolume)
		r.saveBackup()
		r.mount("db", networkVolume)
		if lateGateway {
			r.gateways.Gateway("g1").Partition()
			defer r.gateways.Gateway("g1").Heal()
		}
		r.restore()
		time.Sleep(5 * time.Minute)
		r.expectRevision("db-00002")
		if routes, _ := get[service.Routes](r.fixture, service.KindRoutes.Name, "db"); !routes.Withheld {
			r.t.Error("clients get routes to the restored revision, which does not run")
		}
	}
	// changeVolume deploys with the given volume after restoring a service that has moved to another.
	changeVolume := func(volume string, lateGateway bool) func(*volumeFixture) {
		return func(r *volumeFixture) {
			restoreMoved(r, lateGateway)
			if problem := r.leader.NeedsOperator("db"); !strings.Contains(problem, networkVolume) {
				r.t.Errorf("the alert %q does not name the newer volume", problem)
			}
			r.write("db", func(d *service.Desired) { d.Template, d.Force = volumeTemplate(volume), "again" })
			time.Sleep(time.Minute)
			r.expectRevision(r.catalog("db").Latest)
			if r.deploySaga("db").State != saga.Done {
				r.t.Errorf("the deploy has not finished:\n%s", r.dump())
			}
			if routes, _ := get[service.Routes](r.fixture, service.KindRoutes.Name, "db"); routes.Withheld || r.leader.NeedsOperator("db") != "" {
				r.t.Errorf("the restore has not ended:\n%s", r.dump())
			}
		}
	}
	for name, test := range map[string]func(r *volumeFixture){
		"service keeps its newer volume":    changeVolume(networkVolume, false),
		"gateway reveals the restore late":  changeVolume(networkVolume, true),
		"service returns to its old volume": changeVolume(localVolume, false),
		"unrelated deploy does not choose the old volume": func(r *volumeFixture) {
			restoreMoved(r, false)
			r.write("db", func(d *service.Desired) { d.Template.Command = []string{"run", "faster"} })
			time.Sleep(5 * time.Minute)
			r.expectRevision("db-00002")
		},
		"deploy on the newer volume fails": func(r *volumeFixture) {
			restoreMoved(r, false)
			r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
				if a.Revision == "db-00003" {
					return hosttest.Behaviour{ExitAfter: time.Second}
				}
				return hosttest.Behaviour{}
			})
			r.write("db", func(d *service.Desired) {
				d.Template = volumeTemplate(networkVolume)
				d.Template.Command = []string{"crash"}
			})
			time.Sleep(10 * time.Minute)
			r.elect()
			r.expect("")
			if problem := r.leader.NeedsOperator("db"); !strings.Contains(problem, networkVolume) {
				r.t.Errorf("the alert %q does not name the newer volume", problem)
			}
			r.mount("db", networkVolume)
			r.awaitServing(time.Minute, "db", "db-00004")
		},
		"service with a newer volume is restarted": func(r *volumeFixture) {
			restoreMoved(r, false)
			r.write("db", func(d *service.Desired) { d.RestartGeneration++ })
			time.Sleep(10 * time.Minute)
			r.expectRevision("db-00002")
		},
		"service with a newer volume is deleted": func(r *volumeFixture) {
			restoreMoved(r, true)
			r.remove("db")
			time.Sleep(time.Minute)
			r.expect("")
		},
		"orphan is deployed again": func(r *volumeFixture) {
			r.saveBackup()
			r.mountOnB("db", localVolume)
			r.restore()
			r.expectRunRefused(localVolume, service.FailureVolumeInUse)
			r.mount("db", localVolume)
			r.awaitServing(time.Second, "db", "db-00002")
			r.expect("db@b")
		},
		"orphan is deployed again at once": func(r *volumeFixture) {
			r.saveBackup()
			r.mountOnB("db", localVolume)
			r.leader.stop()
			r.disk, r.store = r.backup, r.backup.Open()
			r.leader = r.start(options{})
			r.mount("db", localVolume)
			r.awaitServing(time.Second, "db", "db-00002")
			r.expect("db@b")
		},
		"last writer is gone": func(r *volumeFixture) {
			r.saveBackup()
			r.mountOnB("db", localVolume)
			r.remove("db")
			r.restore()
			r.expectRunRefused(localVolume, "")
			r.mount("other", localVolume)
			r.expect("other@b")
		},
		"host with the data is late": func(r *volumeFixture) {
			r.saveBackup()
			r.mountOnB("db", localVolume)
			r.remove("db")
			r.restore("b")
			r.expectRunRefused(localVolume, service.FailureHostUnreachable)
			r.mount("db", localVolume)
			r.expect("")
			r.hosts.Connect("b")
			time.Sleep(5 * time.Minute)
			r.expect("db@b")
		},
		"host with the data is retired after it has reported": func(r *volumeFixture) {
			r.saveBackup()
			r.mountOnB("db", localVolume)
			r.restore()
			r.elect("b")
			r.retire("b")
			r.mount("db", localVolume)
			r.expect("")
		},
		"host with the data is retired before it has reported": func(r *volumeFixture) {
			time.Sleep(time.Minute)
			r.saveBackup()
			r.mountOnB("db", localVolume)
			r.hosts.PowerOff("b")
			r.restore("b")
			r.retire("b")
			r.elect("b")
			r.expectRunRefused(localVolume, "")
			r.mount("db", localVolume)
			time.Sleep(5 * time.Minute)
			r.expect("")
			if problem := r.deploySaga("db").Error; !strings.Contains(problem, volume.RetiredHint) {
				r.t.Errorf("the error %q does not say how to continue", problem)
			}
			r.hosts.SetVolumes("a", localVolume, "fresh")
			r.mount("db", "fresh")
			r.expect("db@a")
		},
		"host was retired before the backup": func(r *volumeFixture) {
			time.Sleep(time.Minute)
			r.retire("b")
			r.saveBackup()
			r.restore("b")
			r.mount("db", localVolume)
			r.expect("db@a")
		},
		"host that has reported is not awaited again": func(r *volumeFixture) {
			r.saveBackup()
			r.restore()
			r.elect("b")
			r.mount("db", networkVolume)
			r.expect("db@a")
		},
		"another service mounts an orphan's volume": func(r *volumeFixture) {
			r.saveBackup()
			r.mountOnB("db", networkVolume)
			r.restore()
			r.mount("other", networkVolume)
			r.expect("db@b")
			failed := r.deploySaga("other")
			if failed.Code != service.FailureVolumeInUse || strings.Contains(failed.Error, "db") {
				r.t.Errorf("the deploy failed with %s (%s), want VolumeInUse without the other service's name", failed.Code, failed.Error)
			}
		},
		"restored writer waits for the newer one": func(r *volumeFixture) {
			replaceWriter(r)
			r.restore()
			r.expect("new@b")
			if problem := r.leader.NeedsOperator("old"); !strings.Contains(problem, networkVolume) {
				r.t.Errorf("the alert %q does not name the volume", problem)
			}
			r.elect("b")
			r.expect("new@b")
			r.hosts.Connect("b")
			r.remove("new")
			r.expect("old@a")
		},
		"host with the newer writer is late": func(r *volumeFixture) {
			replaceWriter(r)
			r.restore("b")
			r.elect("b")
			r.expect("new@b")
			r.expectRunRefused(networkVolume, service.FailureHostUnreachable)
			r.retire("b")
			time.Sleep(time.Minute)
			r.expect("old@a")
		},
		"a host's refusal moves nothing": func(r *volumeFixture) {
			r.hosts.SetBehaviour(func(host string, _ workload.Assignment) hosttest.Behaviour {
				if host == "b" {
					r.t.Error("the writer was moved")
				}
				return hosttest.Behaviour{ExitAfter: time.Millisecond, HostError: true, ExitReason: fleet.ExitVolumeInUse}
			})
			r.mount("db", networkVolume)
			time.Sleep(10 * time.Minute)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withVolumes(t, func(r *volumeFixture) {
				defer r.forbidOverlap(1)()
				test(r)
			})
		})
	}
}
