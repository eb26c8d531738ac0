package compose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/strakeproject/strake/internal/text/distinct"
)

// addDevices adds the devices of the machine, and the limits for them.
func (s service) addDevices() {
	for _, d := range s.c.Devices {
		flag(s.file, "devices", "--device", strings.TrimRight(d.Source+":"+d.Target+":"+d.Permissions, ":"))
	}
	for _, rule := range s.c.DeviceCgroupRules {
		flag(s.file, "device_cgroup_rules", "--device-cgroup-rule", rule)
	}
	s.addGPUs("gpus", s.c.Gpus)
	reserved := cmp.Or(deployOf(s.c).Resources.Reservations, &types.Resource{}).Devices
	s.addGPUs("deploy resources", reserved)
	switch s.c.Runtime {
	case "", "runc", "crun", "io.containerd.runc.v2":
	case "nvidia":
		if len(s.c.Gpus)+len(reserved) == 0 {
			s.addGPUs("runtime", []types.DeviceRequest{s.visibleGPUs()})
		}
	default:
		s.refuse("runtime", "all containers of a machine have the runtime of its Podman, and not %s", s.c.Runtime)
	}
	if s.c.BlkioConfig != nil {
		s.addDiskLimits(*s.c.BlkioConfig)
	}
}

// visibleGPUs returns the cards that the runtime of NVIDIA would give.
func (s service) visibleGPUs() types.DeviceRequest {
	if list := s.c.Environment.ToMapping()["NVIDIA_VISIBLE_DEVICES"]; list != "" {
		return types.DeviceRequest{Driver: "nvidia", IDs: strings.Split(list, ",")}
	}
	return types.DeviceRequest{Driver: "nvidia"}
}

// maxGPUs is more cards than a machine has.
const maxGPUs = 64

// addGPUs names cards as the Container Device Interface does.
func (s service) addGPUs(origin from, requests []types.DeviceRequest) {
	var names []string
	for _, r := range requests {
		isGPU := r.Capabilities == nil || slices.Contains(r.Capabilities, "gpu")
		isNVIDIA := r.Driver == "nvidia" || r.Driver == "" && isGPU
		switch {
		case r.Driver == "cdi":
			names = distinct.Append(names, r.IDs...)
		case !isNVIDIA || r.Count > maxGPUs:
			s.refuse(origin, "only the cards of the drivers nvidia and cdi have a mapping: name the device in devices")
		case len(r.IDs) == 0 && r.Count <= 0:
			names = distinct.Append(names, "nvidia.com/gpu=all")
		case len(r.IDs) == 0:
			for i := range r.Count {
				names = distinct.Append(names, fmt.Sprint("nvidia.com/gpu=", i))
			}
		default:
			for _, id := range r.IDs {
				names = distinct.Append(names, "nvidia.com/gpu="+id)
			}
		}
	}
	for _, name := range names {
		flag(s.file, origin, "--device", name)
		s.note(origin, "the machine needs a CDI file for the card, as nvidia-ctk cdi generate writes it; choose the machine with Require in x-fleet")
	}
}

func (s service) addDiskLimits(c types.BlkioConfig) {
	flag(s.file, "blkio_config", "--blkio-weight", c.Weight)
	for _, d := range c.WeightDevice {
		flag(s.file, "blkio_config", "--blkio-weight-device", fmt.Sprint(d.Path, ":", d.Weight))
	}
	throttle := func(name string, devices []types.ThrottleDevice) {
		for _, d := range devices {
			flag(s.file, "blkio_config", name, fmt.Sprint(d.Path, ":", int64(d.Rate)))
		}
	}
	throttle("--device-read-bps", c.DeviceReadBps)
	throttle("--device-read-iops", c.DeviceReadIOps)
	throttle("--device-write-bps", c.DeviceWriteBps)
	throttle("--device-write-iops", c.DeviceWriteIOps)
}
