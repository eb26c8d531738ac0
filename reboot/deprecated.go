package reboot

// CoordinatorOptions is an old name.
//
// Deprecated: Use [CoordinatorConfig].
type CoordinatorOptions = CoordinatorConfig

// SemaphoreOptions is an old name.
//
// Deprecated: Use [SemaphoreConfig].
type SemaphoreOptions = SemaphoreConfig

// PhaseRebootPlanned is the phase in which the machine waits for a slot.
//
// Deprecated: Use [PhaseSlot], and [PhaseDraining] for the drain after it.
const PhaseRebootPlanned = PhaseSlot
