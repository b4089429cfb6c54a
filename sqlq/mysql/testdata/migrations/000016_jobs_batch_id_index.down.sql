DROP INDEX `jobs_batch` ON `jobs`;
