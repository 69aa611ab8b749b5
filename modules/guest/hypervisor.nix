# Settings and assertions for single hypervisors.
{ }
