package volume

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// MainRevisions returns the revision of each workload that gets most of its traffic, or the newest of several.
func MainRevisions(catalogs []service.Catalog, revisions []service.Revision) (main []service.Revision) {
	for _, c := range catalogs {
		percent := map[string]int{}
		for _, share := range c.Traffic {
			percent[share.Revision] += share.Percent
		}
		var best service.Revision
		for _, r := range revisions {
			share, most := percent[r.Name], percent[best.Name]
			if r.Service == c.Service && share > 0 && (share > most || share == most && r.Number > best.Number) {
				best = r
			}
		}
		if best.Name != "" {
			main = append(main, best)
		}
	}
	return main
}

// BackupCommandSources returns those of the [MainRevisions] whose backup command may stand for a volume's files. A
// command's archive replaces the whole volume in a restore, so it fails unless all writers declare the same one, or none.
func BackupCommandSources(volume string, main []service.Revision) ([]service.Revision, error) {
	var writers []service.Revision
	var names, scripts []string
	for _, r := range main {
		if r.Template.Writes(volume) {
			_, script := r.Template.BackupCommand(volume)
			writers, names, scripts = append(writers, r), append(names, r.Name), append(scripts, script)
		}
	}
	switch distinct := slices.Compact(scripts); {
	case len(distinct) > 1:
		return nil, fmt.Errorf("its writers %s do not all declare the same backup command", strings.Join(names, " and "))
	case len(distinct) == 0 || distinct[0] == "":
		return nil, nil
	}
	return writers, nil
}
