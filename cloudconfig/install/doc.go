//go:build linux

// Package install writes the operating system to a disk, as the program coreos-install does:
//
//	result, err := install.Run(ctx, install.Config{
//		Device:   disk,    // such as /dev/sdb, or an image file
//		IfEmpty:  true,    // without this, Run overwrites the data on the disk
//		BaseURL:  channel, // such as https://updates.example.com/stable
//		Keyring:  keyring, // the file with the key that signs the channel
//		UserData: []byte("#cloud-config\nhostname: node2\n"),
//	})
//
// [Run] has five steps. Only the last two change the disk.
//
//  1. It validates the user-data, claims the disk, and checks it.
//  2. It downloads the image to a temporary file, and verifies the signature and the hash.
//  3. It unpacks the whole image once. It notes which ranges hold data, and keeps the partition ROOT in a
//     second temporary file. It adds the user-data there, and reads it back.
//  4. It erases the old partition table, and writes the partitions.
//  5. It writes the new partition table, and tells the kernel.
//
// An interrupted installation thus leaves a disk that does not boot, and that counts as empty.
//
// Run mounts nothing, so an image file needs no root. It uses the programs gpgv, debugfs and e2fsck, and
// wipefs for [Config.IfEmpty]. The manual is docs/os.md.
package install
