package volumedata

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

type oneVolume struct {
	service.ReportsOnly
	volume service.Volume
}

func (o oneVolume) Volume(string) service.Volume { return o.volume }

// The volume was empty and on h1 when the upload to h2 began.
func TestRecordImport_KeepsDataThatWasWrittenDuringTheUpload(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		onHost   []string // what h1 has by the end of the upload
		force    bool
		wantHost string
	}{
		"still empty":        {wantHost: "h2"},
		"written":            {onHost: []string{"data"}, wantHost: "h1"},
		"written and forced": {onHost: []string{"data"}, force: true, wantHost: "h2"},
	} {
		t.Run(name, func(t *testing.T) {
			st, old := memory.Open(memory.Options{}), service.Volume{Host: "h1", Managed: true}
			defer st.Close()
			if err := records.Save(t.Context(), st, service.KindVolume, "data", 0, old); err != nil {
				t.Fatal(err)
			}
			cs := &service.ClusterState{
				Observer: oneVolume{volume: old}, Hosts: map[string]fleet.HostState{"h1": {Connected: true, ManagedVolumes: tc.onHost}},
			}
			m := &Manager{Store: st, Cluster: func() *service.ClusterState { return cs }}
			err := m.recordImport(t.Context(), "data", "h2", "h1", tc.force)
			v, _, _, _ := records.Get(t.Context(), st, service.KindVolume, "data")
			if v.Host != tc.wantHost || errcode.HasReason(err, "VolumeNotEmpty") != (tc.wantHost == "h1") {
				t.Errorf("the volume is on %s, and the error is %v; want it on %s", v.Host, err, tc.wantHost)
			}
		})
	}
}
